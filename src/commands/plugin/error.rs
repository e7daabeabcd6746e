//! The errors of `kubectl etcd`. All of them exit with code 1.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use etcd_operator_client::ClientError;
use etcd_operator_command::links::{self, QUORUM_LOST, RESTORE, RUNBOOKS, SECURITY};
use etcd_operator_command::runtime::CommandError;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KubectlError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(
        "the Kubernetes API at {url} is unreachable: {why}\nCheck that --context selects the right \
         cluster. To find the cause, run as root on a control-plane node:\n  etcd-operator doctor\n\
         If it says that etcd has lost quorum for good (see {QUORUM_LOST}):\n  etcd-operator \
         recover\nA member's node has that program as \
         /var/lib/etcd-operator/{namespace}/{cluster}/bin/keeper"
    )]
    Unreachable { url: String, why: String, namespace: String, cluster: String },
    #[error("the Kubernetes API at {url} is unreachable: {why}")]
    NameMismatch { url: String, why: String },
    #[error(
        "{0}\nTry again, and check the load on the control-plane nodes. If no request succeeds, \
         see \"When there is no API\" in {RUNBOOKS}"
    )]
    Slow(String),
    #[error("authentication failed ({0}); check the credentials in the kubeconfig")]
    Unauthenticated(String),
    #[error("{0}\nSee {SECURITY} for the required permissions")]
    Forbidden(String),
    #[error("{refusal}\n{advice}")]
    NoBinding { refusal: String, advice: String },
    #[error(
        "the API has no {0}: the operator is not installed (etcd-operator install), or --context \
         selects another cluster"
    )]
    NotInstalled(String),
    #[error("--identity: no agent can receive a key; upgrade the operator and its CRDs")]
    NoAgentKey,
    #[error("the API rejected the request: {0}")]
    Rejected(String),
    #[error("{0}")]
    NotFound(String),
    #[error(
        "cannot parse the response from {url} ({source}): this program may be older than the \
         operator, or that is not an API server"
    )]
    Unparsable { url: String, source: serde_json::Error },

    #[error(
        "there is no EtcdCluster in namespace {namespace}: the pivot has not started \
         (etcd-operator pivot), the operator is in another namespace (-n), or the object was \
         deleted (see {}). For an external etcd, use `kubectl etcd backups`",
        links::alert("EtcdNotManaged")
    )]
    NoCluster { namespace: String },
    #[error("{error}\nWarnings:\n- {}", .problems.join("\n- "))]
    WithPodProblems { error: Box<Self>, problems: Vec<String> },
    #[error("there is no EtcdCluster {name} in namespace {namespace}, only: {names}")]
    NoSuchCluster { name: String, namespace: String, names: String },
    #[error("there are several EtcdClusters; select one with --cluster: {names}")]
    SeveralClusters { names: String },
    #[error("{cluster} has no member or node named {name}; its members are: {members}")]
    NoSuchMember { cluster: String, name: String, members: String },
    #[error("{node} has no healthy voting member of {cluster}; see `kubectl etcd members`")]
    NoHealthyVoter { node: String, cluster: String },
    #[error(
        "a member is unavailable while it is defragmented (about one second per 100 MB), and with \
         {voters} voting member(s) so is etcd. To allow that:\n  kubectl -n {namespace} patch etcd \
         {cluster} --type=merge -p '{{\"spec\":{{\"etcd\":{{\"defragment\":\"Always\"}}}}}}'"
    )]
    TooFewVoters { voters: usize, namespace: String, cluster: String },
    #[error("no controller is running to do it; see `kubectl etcd status`")]
    NoController,
    #[error(
        "the operator may ignore a part of this request, because {0}; finish its upgrade first, as \
         docs/upgrades.md describes"
    )]
    OldOperator(String),

    #[error("EtcdBackup {0} already exists; choose another name, or omit it")]
    BackupExists(String),
    #[error("EtcdBackup {0} was deleted before it finished")]
    BackupDeleted(String),
    #[error(
        "the cluster is being given back to kubeadm, and the operator no longer watches its health; \
         the released nodes are {0:?}; run `etcd-operator release` on the others"
    )]
    Releasing(Vec<String>),
    #[error("EtcdBackup {0} has no backup yet: see `kubectl etcd backups`")]
    NoBackupYet(String),
    #[error("--to: EtcdBackup {0} is not continuous; see `kubectl etcd backups`")]
    NotContinuous(String),
    #[error(transparent)]
    Moment(etcd_operator_backup::Error),
    #[error("--node: the backups of {0} are stored in a bucket")]
    StoredInBucket(String),
    #[error("--path: the backups of {0} are stored on nodes; select one with --node")]
    StoredOnNodes(String),
    #[error(
        "nothing was changed: EtcdBackup {backup} belongs to {owner}, not {cluster}. Use --cluster \
         {owner}, or create an EtcdRestore to start another cluster from it (see {RESTORE})"
    )]
    ForeignBackup { backup: String, owner: String, cluster: String },
    #[error(
        "nothing was changed. This would replace the data of {cluster} with {backup}, and all \
         later writes would be lost, in every namespace. To see the plan, add --dry-run. To confirm, \
         add --may-lose-writes"
    )]
    RestoreNotConfirmed { cluster: String, backup: String },
    #[error("nothing was changed: {0} is encrypted; pass its private key with --identity FILE")]
    NoIdentity(String),
    #[error(
        "nothing was changed: another restore is in progress ({id}), and this one would undo it. \
         See `kubectl -n {namespace} get etcdrestores`"
    )]
    RestoreInProgress { id: String, namespace: String },
    #[error(
        "nothing was changed: {cluster} is not Ready ({reason} {message}), which a restore \
         requires. See `kubectl etcd status`"
    )]
    NotReady { cluster: String, reason: String, message: String },

    #[error("nothing was changed: {0}")]
    Offsite(#[from] crate::offsite::Refusal),
    #[error("nothing was changed: {0}")]
    RotateCa(#[from] crate::rotate_ca::Refusal),

    #[error("{0}")]
    Past(String),

    #[error("the pod cannot start: {0}")]
    NoPodNetwork(String),
    #[error("interrupted")]
    Interrupted,

    #[error("cannot run kubectl, which must be on the PATH: {0}")]
    NoKubectl(#[source] io::Error),
    #[error(
        "no agent could read its member's database; run `etcd-operator snapshot usage` on a node, \
         with etcd's data directory or a backup"
    )]
    NoUsage,
    #[error("the log stream was interrupted: {0}")]
    LogStream(#[source] io::Error),
    #[error("timed out after {}s", .0.as_secs())]
    TimedOut(Duration),
    #[error("{path}: {source}")]
    File { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Yaml(#[from] etcd_operator_etcd::yaml::EncodeError),
}

impl CommandError for KubectlError {
    fn exit_code(&self) -> u8 {
        1
    }
}
