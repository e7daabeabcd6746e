//! The installer's part in the default backup, which the controller creates: `adopt` and `pivot`
//! can turn it off and report on it, and `release` deletes it.

use clap::Args;
use etcd_operator_api::{EtcdBackup, EtcdCluster};
use etcd_operator_client::installation::default_backup::{NO_EVENT, warning, why_missing};
use etcd_operator_command::links;
use etcd_operator_types::DefaultBackupPhase;
use etcd_operator_types::names::{DEFAULT_BACKUP as NAME, MANAGED_BY};
use kube::{Api, Client, ResourceExt as _};

use crate::retry::{self, retried};

/// The flag `--no-default-backup`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DefaultBackup {
    /// Do not create the continuous EtcdBackup `default` on the nodes
    #[arg(long)]
    no_default_backup: bool,
}

impl DefaultBackup {
    /// `spec.defaultBackup`. Without the flag, the choice of an earlier run stays.
    pub(crate) fn spec(&self) -> Option<bool> {
        self.no_default_backup.then_some(false)
    }

    /// What to tell the user at the end of a pivot or an adoption.
    pub(crate) async fn note(&self, api: &Api<EtcdCluster>, name: &str) -> Option<String> {
        let cluster = api.get(name).await.ok()?;
        if self.spec().or(cluster.spec.default_backup) == Some(false) {
            return None;
        }
        Some(match cluster.status.as_ref()?.default_backup() {
            Some(DefaultBackupPhase::Created) => {
                format!("The cluster has the EtcdBackup {NAME}. See `kubectl etcd backups`.")
            }
            Some(DefaultBackupPhase::Pending) => {
                let why = why_missing(&api.clone().into_client(), &cluster).await;
                warning(why.as_deref().unwrap_or(NO_EVENT))
            }
            None => format!(
                "Warning: the operator has created no EtcdBackup. If `kubectl etcd backups` lists \
                 none, see {}",
                links::BACKUP
            ),
        })
    }
}

/// Deletes the object, if the operator has created it. Its files stay.
pub(crate) async fn delete(client: Client, namespace: &str) -> kube::Result<()> {
    let api = Api::<EtcdBackup>::namespaced(client, namespace);
    let is_ours = |backup: &EtcdBackup| {
        backup.labels().get(MANAGED_BY.0).is_some_and(|manager| manager == MANAGED_BY.1)
    };
    if let Some(backup) = retried(|| api.get_opt(NAME)).await?.filter(is_ours) {
        retry::delete(&api, &backup).await?;
    }
    Ok(())
}
