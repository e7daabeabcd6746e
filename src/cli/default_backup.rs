//! The continuous backup that a new datastore gets.

use clap::Args;
use etcd_operator_api::EtcdBackup;
use kube::api::{DeleteParams, PostParams};
use kube::{Api, Client, ResourceExt as _};
use serde_json::json;

const NAME: &str = "default";
/// Marks the EtcdBackup that a command has created, and that goes with its cluster.
const LABEL: (&str, &str) = ("app.kubernetes.io/managed-by", "etcd-operator");

#[derive(Args, Clone, Debug)]
pub(crate) struct DefaultBackup {
    /// Do not create the continuous EtcdBackup `default` on the nodes
    #[arg(long)]
    no_default_backup: bool,
}

impl DefaultBackup {
    /// Creates it, unless the user has opted out or it exists. Returns what to tell the user. A failure
    /// does not fail the command, whose own work is done.
    pub(crate) async fn create(
        &self,
        client: Client,
        namespace: &str,
        cluster: &str,
    ) -> Option<String> {
        if self.no_default_backup {
            return None;
        }
        let backup = json!({
            "metadata": {"name": NAME, "labels": {LABEL.0: LABEL.1}},
            "spec": {"clusterName": cluster, "continuous": {}},
        });
        let backup: EtcdBackup = serde_json::from_value(backup).ok()?;
        let api = Api::namespaced(client, namespace);
        Some(match api.create(&PostParams::default(), &backup).await {
            Ok(created) if created.spec.continuous.is_some() => format!(
                "Created the EtcdBackup {NAME}: the nodes record every change, and keep the last 24 \
                 hours. See `kubectl etcd backups`."
            ),
            Ok(_) => format!(
                "Created the EtcdBackup {NAME}. This operator takes only one backup for it; upgrade it."
            ),
            Err(kube::Error::Api(status)) if status.code == 409 => return None,
            Err(error) => format!(
                "Warning: cannot create the EtcdBackup {NAME} ({error}); see {}",
                crate::links::BACKUP
            ),
        })
    }
}

/// Deletes the object, if a command has created it. Its files stay.
pub(crate) async fn delete(client: Client, namespace: &str) -> kube::Result<()> {
    let api = Api::<EtcdBackup>::namespaced(client, namespace);
    let is_ours =
        |backup: &EtcdBackup| backup.labels().get(LABEL.0).is_some_and(|it| it == LABEL.1);
    if api.get_opt(NAME).await?.is_some_and(|backup| is_ours(&backup)) {
        api.delete(NAME, &DeleteParams::default()).await?;
    }
    Ok(())
}
