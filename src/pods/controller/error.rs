//! The controller's errors.

use std::sync::Arc;
use std::time::Duration;

use etcd_operator_client::ClientError;
use etcd_operator_client::retry::lacks_permission;
use etcd_operator_etcd::error::EtcdError;
use etcd_operator_node::files::PathError;
use etcd_operator_pki::PkiError;
use etcd_operator_types::{ClusterId, MemberId, NodeName};

/// The requeue interval after an error.
pub(crate) const AFTER_ERROR: Duration = Duration::from_secs(2);
/// The requeue interval after a conflict, which only means that what was read is outdated.
pub(crate) const AFTER_CONFLICT: Duration = Duration::from_millis(50);

pub(crate) type Result<T, E = ControllerError> = std::result::Result<T, E>;

/// Why the controller stopped, or a reconcile failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ControllerError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("{what}: {source}")]
    Api { what: &'static str, source: Box<kube::Error> },
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    #[error(transparent)]
    EtcdUnknown(#[from] Arc<ReadError>),
    #[error("the CA has not been loaded yet")]
    NoCa,
    #[error("no voter responds")]
    NoVoter,
    #[error("{0} has no EtcdMember")]
    NoMemberObject(NodeName),
    #[error("boot etcd has no EtcdMember")]
    NoBootObject,
    #[error("{0} has no member assigned")]
    NoSeat(NodeName),
    #[error("{0} has no client URL with an IP address")]
    NoClientAddress(MemberId),
    #[error("{0} is not a valid address")]
    InvalidUrl(String),
    #[error("did not ask boot etcd to stop: another controller took over")]
    Superseded,
    #[error(
        "the installed CRDs are older than this operator and lack {0}; run kubectl apply -k crds"
    )]
    OutdatedCrds(&'static str),
    #[error(
        "status.founding was recorded for a peer URL other than {0}: the node's address has \
         changed; delete and re-create the EtcdCluster"
    )]
    FirstMemberMoved(String),
    #[error(
        "EtcdMember {name} belongs to {owner}, and {claimant} would need the same name; rename the \
         cluster"
    )]
    NameTaken { name: String, owner: String, claimant: String },
    #[error(
        "{kind} {name} already exists and does not belong to this cluster; if nothing else uses \
         it, delete it so that the operator can create it for the cluster's clients"
    )]
    ForeignObject { kind: String, name: String },
    #[error("exiting so that the kubelet restarts this process: {0}")]
    Stuck(String),
}

impl ControllerError {
    /// Whether the API rejected a write because the object had changed since it was read.
    pub(crate) fn is_conflict(&self) -> bool {
        matches!(self, Self::Api { source, .. } if is_conflict(source))
    }

    /// Whether the controller's Role lacks a rule for the request.
    pub(crate) fn lacks_permission(&self) -> bool {
        matches!(self, Self::Api { source, .. } if lacks_permission(source))
    }
}

/// Adds what was being done to an error of the API.
pub(crate) fn api_error(what: &'static str) -> impl FnOnce(kube::Error) -> ControllerError {
    move |source| ControllerError::Api { what, source: Box::new(source) }
}

pub(crate) fn is_conflict(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 409)
}

pub(crate) fn is_forbidden(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 403)
}

/// Whether the API rejected a write because of an etcd alarm (`rpctypes.ErrCorrupt`,
/// `rpctypes.ErrNoSpace`).
pub(crate) fn is_alarm(error: &kube::Error) -> bool {
    let alarms = ["etcdserver: corrupt cluster", "etcdserver: mvcc: database space exceeded"];
    let kube::Error::Api(status) = error else { return false };
    alarms.iter().any(|text| status.message.contains(text))
}

/// Why a cluster has no usable CA.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum CaError {
    #[error("{0}")]
    UnclearKind(String),
    #[error(
        "spec.TLS.ca.secretName: {0} is the CA of the cluster's own datastore; name another \
         Secret, or omit the field to have a CA generated"
    )]
    OfDatastore(String),
    #[error(
        "spec.TLS.ca.secretName: {0:?} is not a valid name; change it to only the name of a Secret \
         in this namespace, or remove spec.TLS.ca to use the default"
    )]
    InvalidName(String),
    #[error("the controller is not allowed to read Secret {secret}: {remedy} ({detail})")]
    Forbidden { secret: String, remedy: String, detail: String },
    #[error(
        "Secret {secret} does not exist in {namespace}; create it from the CA that signed {whose} \
         certificates: kubectl -n {namespace} create secret tls {secret} --cert=ca.crt --key=ca.key"
    )]
    Missing { secret: String, namespace: String, whose: &'static str },
    #[error(
        "Secret {0}, which would hold this cluster's generated CA, already exists and does not \
         belong to this cluster; name it in spec.TLS.ca.secretName, or delete it if nothing \
         needs its key"
    )]
    Foreign(String),
    #[error(transparent)]
    Invalid(#[from] PkiError),
    #[error(
        "Secret {secret} has no key, and the controller's node does not have the key of its first \
         CA, {signer}; the agents copy that key from any control-plane node that has it; if this \
         lasts, check that the agents run, and that the Secret has the CA that etcd uses; if no \
         node has the key, put it into /etc/kubernetes/pki/etcd/ca.key on a control-plane node"
    )]
    KeyNotOnNode { secret: String, signer: String, trusted: Vec<String> },
    #[error("the controller cannot read the CA's key on its node: {0}")]
    KeyUnreadable(#[from] PathError),
    #[error(
        "Secret {secret} holds the CA of EtcdCluster {other}, so the clients of each cluster would \
         have full access to the other; if this EtcdCluster has no members yet, delete it and \
         re-create it with another Secret in spec.TLS.ca.secretName, or without that field to have \
         a CA generated; if you are replacing its CA, put the old key back and use another new CA"
    )]
    Shared { secret: String, other: String },
    #[error(
        "Secret {secret} holds a different CA from the one that the member on {node} trusts, or one \
         that is not valid now; put the certificate and key of the CA that the members use back \
         into it; to replace that CA, first add the new certificate to tls.crt and keep tls.key, as \
         in docs/runbooks/key-leaked.md; a renewed certificate must have the same key and subject"
    )]
    Replaced { secret: String, node: String },
    /// This is the normal state of a kubeadm cluster: the controller has only a client certificate.
    #[error("the CA's key stays on the nodes")]
    OnNodes,
    #[error("no agent has signed the controller's client certificate yet")]
    NotSignedYet,
    #[error(
        "no agent can sign the controller's client certificate: {0}; with an external CA, give one \
         with `etcd-operator adopt --client-cert`"
    )]
    CannotSign(String),
}

impl CaError {
    /// Whether a replica on another node may have the CA.
    pub(crate) fn is_of_this_node(&self) -> bool {
        matches!(self, Self::KeyNotOnNode { .. } | Self::KeyUnreadable(_))
    }
}

/// Why etcd's state is unknown.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ReadError {
    #[error(transparent)]
    Ca(Arc<CaError>),
    #[error(transparent)]
    Client(#[from] ControllerError),
    #[error("no endpoint is known")]
    NoEndpoint,
    #[error("{}", joined(.0))]
    Endpoints(Vec<EndpointError>),
    #[error("cannot read the record of the last recovery from etcd: {}", joined(.0))]
    Lineage(Vec<EndpointError>),
    #[error("{0}")]
    Duplicate(String),
}

impl ReadError {
    /// Whether an endpoint and the controller do not trust each other, or it does not use TLS.
    pub(crate) fn is_distrust(&self) -> bool {
        let Self::Endpoints(errors) = self else { return false };
        errors
            .iter()
            .any(|error| matches!(error, EndpointError::Call(error) if error.is_distrust()))
    }
}

/// Why one endpoint's response is of no use.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum EndpointError {
    #[error(transparent)]
    Call(#[from] EtcdError),
    #[error("{0} belongs to another cluster ({1}), which is normal for a minute after a recovery")]
    OtherCluster(String, ClusterId),
}

/// The errors are sorted, so that the order of their arrival does not change the status.
fn joined(errors: &[EndpointError]) -> String {
    let mut texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
    texts.sort();
    texts.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alarm_is_told_from_other_errors_of_the_api() {
        let error = |message: &str| {
            kube::Error::Api(Box::new(kube::core::Status {
                message: message.into(),
                code: 500,
                ..Default::default()
            }))
        };
        assert!(is_alarm(&error("rpc error: code = DataLoss desc = etcdserver: corrupt cluster")));
        assert!(is_alarm(&error("etcdserver: mvcc: database space exceeded")));
        assert!(!is_alarm(&error("etcdserver: request timed out")));
    }
}
