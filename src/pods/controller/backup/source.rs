//! The etcd that an EtcdBackup backs up: an EtcdCluster, or an external etcd.
//!
//! Recorders and uploads do not tell the two apart. Each gets a [`Connection`] from the [`Source`].

use etcd_operator_api::backup::BackupReason;
use etcd_operator_api::member::Role;
use etcd_operator_api::{EtcdBackup, EtcdCluster, EtcdMember};
use etcd_operator_backup::Request;
use etcd_operator_plan::backup::run;
use etcd_operator_types::ClusterId;
use kube::ResourceExt as _;

use super::observe;
use super::outcome::Failure;
use crate::access::Access;
use crate::args::Scope;
use crate::context::Context;
use crate::error::Result;
use crate::external::{External, ExternalError};
use crate::mode;
use crate::objects::{MemberExt as _, clusters, members};

/// A lineage counts the operator's own restores, and it never restores an external etcd.
const EXTERNAL_LINEAGE: i64 = 1;

pub(super) enum Source {
    Managed(Box<Managed>),
    External(Box<External>),
}

/// An EtcdCluster and its EtcdMembers.
pub(super) struct Managed {
    pub(super) cluster: EtcdCluster,
    pub(super) members: Vec<EtcdMember>,
}

/// Why there is no source.
pub(super) enum Missing {
    /// It cannot be reached now. A recorder that is running goes on with what it knows.
    Unreachable(Failure),
    /// There is nothing that may be backed up, so a recorder must stop.
    Refused(Failure),
}

pub(super) type Found = Result<Source, Missing>;

/// What is needed to read from a source. `To` is the URL of one member, or those of all.
pub(super) struct Connection<To> {
    pub(super) to: To,
    pub(super) access: Access,
    /// How the manifests name the source. A recorder finds its snapshots by it.
    pub(super) request: Request,
}

impl Source {
    /// Whether it has been decided what the EtcdBackup backs up.
    pub(super) fn is_resolved(context: &Context, backup: &EtcdBackup) -> bool {
        if Self::is_external(backup) {
            backup.status.as_ref().is_some_and(|status| status.external.is_some())
        } else {
            context.args.scope == Scope::Everything
        }
    }

    pub(super) fn is_external(backup: &EtcdBackup) -> bool {
        backup.spec.cluster_name.is_empty()
    }

    pub(super) async fn find(context: &Context, backup: &EtcdBackup) -> Result<Found> {
        if Self::is_external(backup) {
            let found = External::find(context, backup).await.map_err(Missing::from);
            return Ok(found.map(|etcd| Self::External(Box::new(etcd))));
        }
        if context.args.scope == Scope::ExternalBackups {
            return Ok(Err(Missing::Refused(Failure::only_external())));
        }
        let Some(cluster) = clusters::find(context, &backup.spec.cluster_name).await? else {
            return Ok(Err(Missing::Refused(Failure::no_cluster(backup))));
        };
        let members = members::list(context, &backup.spec.cluster_name).await?;
        Ok(Ok(Self::Managed(Box::new(Managed { cluster, members }))))
    }

    /// The cluster whose agents store backups on their nodes.
    pub(super) fn on_nodes(found: &Found) -> Result<&Managed, Failure> {
        match found {
            Ok(Self::Managed(managed)) => Ok(managed),
            Ok(Self::External(_)) => Err(Missing::from(ExternalError::NoBucket).failure()),
            Err(missing) => Err(missing.failure()),
        }
    }

    /// The public keys to which the backups are encrypted.
    pub(super) fn recipients(&self, backup: &EtcdBackup) -> Vec<String> {
        let encryption = match self {
            Self::Managed(managed) => managed.cluster.spec.encryption_of(&backup.spec),
            Self::External(_) => backup.spec.encryption.as_ref(),
        };
        encryption.map(|encryption| encryption.recipients.clone()).unwrap_or_default()
    }

    /// All members, for a recorder. Returns `None` until the cluster's ID and credentials are known.
    pub(super) async fn all_members(
        &self,
        context: &Context,
        backup: &EtcdBackup,
    ) -> Option<Connection<Vec<String>>> {
        self.cluster_id()?;
        let (to, lineage) = match self {
            Self::Managed(managed) => (managed.endpoints(), managed.lineage()),
            Self::External(etcd) => (etcd.endpoints.clone(), EXTERNAL_LINEAGE),
        };
        let access = self.access(context).await?;
        Some(Connection { to, access, request: self.request(backup, lineage) })
    }

    /// The member for a snapshot: a follower if possible, and another one after each failure.
    /// Returns `None` until its URL and the cluster's credentials are known.
    pub(super) async fn best_member(
        &self,
        context: &Context,
        backup: &EtcdBackup,
    ) -> Result<Option<Connection<String>>, Failure> {
        let failures = backup.status.as_ref().map_or(0, |status| status.failures);
        let (url, lineage) = match self {
            Self::Managed(managed) => {
                let member = managed.best_member(backup, failures)?;
                let url = mode::loopback_endpoint(&managed.members).or_else(|| client_url(member));
                (url, member.spec.lineage)
            }
            Self::External(etcd) => {
                let turn = usize::try_from(failures).unwrap_or(0);
                let index = turn.checked_rem(etcd.responding.len()).unwrap_or(0);
                (etcd.responding.get(index).cloned(), EXTERNAL_LINEAGE)
            }
        };
        let request = self.request(backup, lineage);
        let access = self.access(context).await;
        Ok(url.zip(access).map(|(to, access)| Connection { to, access, request }))
    }

    async fn access(&self, context: &Context) -> Option<Access> {
        match self {
            Self::Managed(managed) => {
                let state = context.state(&managed.cluster.name_any());
                let state = state.lock().await;
                Some(Access::MutualTls(state.connections.credentials()?.tls.clone()))
            }
            Self::External(etcd) => Some(etcd.access.clone()),
        }
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        match self {
            Self::Managed(managed) => {
                managed.cluster.status.as_ref()?.cluster_id.as_ref()?.parse().ok()
            }
            Self::External(etcd) => Some(etcd.cluster_id),
        }
    }

    fn request(&self, backup: &EtcdBackup, lineage: i64) -> Request {
        let uid = match self {
            Self::Managed(managed) => managed.cluster.uid(),
            // Retention must spare the backups of other clusters under the same prefix, and etcds
            // that were installed alike have the same cluster ID.
            Self::External(_) => backup.uid(),
        };
        Request {
            backup: backup.name_any(),
            id: String::new(),
            cluster: backup.spec.cluster_name.clone(),
            cluster_uid: uid.unwrap_or_default(),
            cluster_id: self.cluster_id(),
            lineage,
            history: None,
            supersedes: backup.spec.supersedes.clone(),
            other_recordings: Vec::new(),
            timeout: observe::timeout(backup),
            operator_version: env!("CARGO_PKG_VERSION").to_owned(),
            recipients: self.recipients(backup),
        }
    }
}

impl Managed {
    fn seated(&self) -> impl Iterator<Item = &EtcdMember> {
        self.members.iter().filter(|member| member.spec.role == Role::Member)
    }

    fn endpoints(&self) -> Vec<String> {
        match mode::loopback_endpoint(&self.members) {
            Some(loopback) => vec![loopback],
            None => self.seated().filter_map(client_url).collect(),
        }
    }

    fn lineage(&self) -> i64 {
        self.seated().map(|member| member.spec.lineage).max().unwrap_or_default()
    }

    fn best_member(&self, backup: &EtcdBackup, failures: i64) -> Result<&EtcdMember, Failure> {
        let candidates = observe::sources(backup, &self.cluster, &self.members);
        run::best(&candidates, failures)
            .and_then(|best| observe::member_on(&self.members, &best.node))
            .ok_or_else(|| Failure::no_healthy_member(backup))
    }
}

fn client_url(member: &EtcdMember) -> Option<String> {
    Some(member.order()?.client_url.clone())
}

impl Missing {
    pub(super) fn failure(&self) -> Failure {
        let (Self::Unreachable(failure) | Self::Refused(failure)) = self;
        failure.clone()
    }
}

impl From<ExternalError> for Missing {
    fn from(error: ExternalError) -> Self {
        let message = error.to_string();
        match error {
            ExternalError::Unavailable(_)
            | ExternalError::UnavailableWithoutTls(_)
            | ExternalError::Handshake(_)
            | ExternalError::Denied(_) => Self::Unreachable(Failure::unavailable(message)),
            // An API server that is starting forbids every request.
            ExternalError::SecretNotAllowed(_)
            | ExternalError::SecretUnreadable(_)
            | ExternalError::SecretUnusable { .. } => {
                Self::Unreachable(Failure::new(BackupReason::SourceInvalid, message))
            }
            ExternalError::EndpointNotAllowed(_) | ExternalError::NotAUrl(_) => {
                Self::Refused(Failure::new(BackupReason::ClusterNotFound, message))
            }
            ExternalError::SecretRequired(_)
            | ExternalError::TlsRequired(_)
            | ExternalError::NoBucket
            | ExternalError::Drill
            | ExternalError::SeveralClusters(_) => {
                Self::Refused(Failure::new(BackupReason::SourceInvalid, message))
            }
        }
    }
}
