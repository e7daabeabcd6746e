//! The commands' part in the default backup, which the controller creates.

use clap::Args;
use etcd_operator_api::condition::{ConditionType, is_true};
use etcd_operator_api::{EtcdBackup, EtcdCluster};
use etcd_operator_types::DefaultBackupPhase;
use etcd_operator_types::names::{DEFAULT_BACKUP as NAME, MANAGED_BY};
use kube::api::DeleteParams;
use kube::{Api, Client, ResourceExt as _};

use crate::{events, links};

/// The reason of the controller's Event.
pub const NOT_CREATED: &str = "DefaultBackupNotCreated";
/// The Event has expired, or the user may not list it.
const NO_EVENT: &str = "the controller's log has the cause";

/// The flag `--no-default-backup`.
#[derive(Args, Clone, Debug)]
pub struct DefaultBackup {
    /// Do not create the continuous EtcdBackup `default` on the nodes
    #[arg(long)]
    no_default_backup: bool,
}

impl DefaultBackup {
    /// `spec.defaultBackup`. Without the flag, the choice of an earlier run stays.
    pub fn spec(&self) -> Option<bool> {
        self.no_default_backup.then_some(false)
    }

    /// What to tell the user at the end of a pivot or an adoption.
    pub async fn note(&self, api: &Api<EtcdCluster>, name: &str) -> Option<String> {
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

/// Why the default backup is not created although it is due. It is also Pending during the whole
/// pivot or adoption, which is no fault.
pub async fn why_missing(client: &Client, cluster: &EtcdCluster) -> Option<String> {
    let status = cluster.status.as_ref()?;
    if status.default_backup() != Some(DefaultBackupPhase::Pending) {
        return None;
    }
    let is_due = is_true(&status.conditions, ConditionType::Ready);
    let event = events::last_warning(client, cluster, Some(NOT_CREATED)).await;
    event.or_else(|| is_due.then(|| NO_EVENT.to_owned()))
}

/// The warning of a command, for a cause from [`why_missing`].
pub fn warning(why: &str) -> String {
    let runbook = links::reason(NOT_CREATED);
    format!("Warning: the EtcdBackup {NAME} was not created: {why}. See {runbook}")
}

/// Deletes the object, if the operator has created it. Its files stay.
pub async fn delete(client: Client, namespace: &str) -> kube::Result<()> {
    let api = Api::<EtcdBackup>::namespaced(client, namespace);
    let is_ours = |backup: &EtcdBackup| {
        backup.labels().get(MANAGED_BY.0).is_some_and(|it| it == MANAGED_BY.1)
    };
    if api.get_opt(NAME).await?.is_some_and(|backup| is_ours(&backup)) {
        api.delete(NAME, &DeleteParams::default()).await?;
    }
    Ok(())
}
