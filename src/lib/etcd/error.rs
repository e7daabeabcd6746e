//! Classifies etcd's untyped errors. The texts are etcd's own (`api/v3rpc/rpctypes/error.go`, 3.5
//! to 3.7).

use strum::IntoStaticStr;
use tonic::{Code, Status};

/// Why a call to etcd failed.
#[derive(Debug, thiserror::Error)]
pub enum EtcdError {
    /// Certificates or the endpoint's URL cannot be used.
    #[error("{endpoint}: {why}; check the URL and the certificates")]
    Config {
        /// The endpoint.
        endpoint: String,
        /// What is wrong.
        why: String,
    },
    /// etcd returned an error, or did not respond.
    #[error("{endpoint}: {call}: {message}")]
    Call {
        /// The endpoint.
        endpoint: String,
        /// The name of the call.
        call: &'static str,
        /// What kind of error it is.
        kind: ErrorKind,
        /// The message from etcd or gRPC.
        message: String,
    },
    /// A snapshot was incomplete, or could not be written.
    #[error("{endpoint}: snapshot: {why}")]
    Snapshot {
        /// The endpoint.
        endpoint: String,
        /// What is wrong.
        why: String,
    },
}

impl EtcdError {
    /// The kind of a failed call. All other errors are [`ErrorKind::Other`].
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Call { kind, .. } => *kind,
            Self::Config { .. } | Self::Snapshot { .. } => ErrorKind::Other,
        }
    }

    /// Whether a failed membership call only has to be retried later.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self.kind() {
            ErrorKind::UnhealthyCluster
            | ErrorKind::LearnerNotReady
            | ErrorKind::TooManyLearners
            | ErrorKind::PeerUrlExists
            | ErrorKind::NotLearner
            | ErrorKind::NotLeader
            | ErrorKind::NoLeader
            | ErrorKind::LeaderChanged
            | ErrorKind::ProposalDropped
            | ErrorKind::MemberNotFound
            | ErrorKind::Timeout
            | ErrorKind::Unreachable => true,
            ErrorKind::LearnerCannotServe
            | ErrorKind::Compacted
            | ErrorKind::Denied
            | ErrorKind::Other => false,
        }
    }

    /// Whether the two sides do not trust each other's certificates, or one does not speak TLS.
    #[must_use]
    pub fn is_distrust(&self) -> bool {
        let text = self.to_string();
        TLS_FAILURES.iter().any(|failure| text.contains(failure))
    }

    /// Whether etcd rejected a downgrade request because of its current state: another client has
    /// already made the same request, or the cluster's version is still changing.
    #[must_use]
    pub fn is_downgrade_conflict(&self) -> bool {
        self.to_string().contains("downgrade")
    }
}

/// How rustls describes a failed handshake. The typed error does not survive the gRPC layers.
const TLS_FAILURES: [&str; 5] = [
    "invalid peer certificate",
    "received fatal alert",
    "UnknownIssuer",
    "InvalidContentType",
    "CertificateRequired",
];

/// What an error means for the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum ErrorKind {
    /// The connection failed or broke. The call may have been applied.
    Unreachable,
    /// The call timed out. It may have been applied.
    Timeout,
    /// The member (or the ID) is not in the cluster.
    MemberNotFound,
    /// A member already has this peer URL. List the members before adding it again.
    PeerUrlExists,
    /// The learner has not caught up.
    LearnerNotReady,
    /// The member is a voter already.
    NotLearner,
    /// etcd's strict reconfiguration check failed: a voter has not been connected for 5 s.
    UnhealthyCluster,
    /// `--max-learners` is reached.
    TooManyLearners,
    /// The call must be sent to the leader.
    NotLeader,
    /// There is no leader at the moment.
    NoLeader,
    /// A new leader was elected while the call waited.
    LeaderChanged,
    /// Raft refused a write, as it does while the leadership moves. Nothing was applied.
    ProposalDropped,
    /// A learner cannot serve this call.
    LearnerCannotServe,
    /// The revision was compacted already.
    Compacted,
    /// The caller lacks permission, because etcd's own authentication is enabled.
    Denied,
    /// Any other error. The message has the details.
    Other,
}

impl ErrorKind {
    /// The errors that an election causes in a cluster that keeps its quorum.
    pub const OF_ELECTIONS: [Self; 2] = [Self::LeaderChanged, Self::ProposalDropped];

    /// The value of the metric label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Whether one of etcd's messages, as an API server passes it on, shows that an election has failed
/// the request or is under way.
#[must_use]
pub fn is_of_election(text: &str) -> bool {
    match classify_message(text) {
        Some(ErrorKind::NoLeader) => true,
        // etcd adds this if the write was forwarded to a leader that has since been replaced.
        Some(ErrorKind::Timeout) => text.contains("previous leader failure"),
        Some(kind) => ErrorKind::OF_ELECTIONS.contains(&kind),
        None => false,
    }
}

/// Classifies one of etcd's own messages.
fn classify_message(text: &str) -> Option<ErrorKind> {
    let table = [
        ("member not found", ErrorKind::MemberNotFound),
        ("Peer URLs already exists", ErrorKind::PeerUrlExists),
        ("can only promote a learner member which is in sync", ErrorKind::LearnerNotReady),
        ("can only promote a learner", ErrorKind::NotLearner),
        ("unhealthy cluster", ErrorKind::UnhealthyCluster),
        ("re-configuration failed due to not enough started members", ErrorKind::UnhealthyCluster),
        ("too many learner members", ErrorKind::TooManyLearners),
        ("not leader", ErrorKind::NotLeader),
        ("no leader", ErrorKind::NoLeader),
        ("etcdserver: leader changed", ErrorKind::LeaderChanged),
        ("raft proposal dropped", ErrorKind::ProposalDropped),
        ("rpc not supported for learner", ErrorKind::LearnerCannotServe),
        ("required revision has been compacted", ErrorKind::Compacted),
        ("request timed out", ErrorKind::Timeout),
        ("user name is empty", ErrorKind::Denied),
        ("authentication failed", ErrorKind::Denied),
    ];
    table.into_iter().find(|(needle, _)| text.contains(needle)).map(|(_, kind)| kind)
}

/// Classifies a gRPC status.
#[must_use]
pub fn classify(status: &Status) -> ErrorKind {
    let text = status.message();
    if let Some(kind) = classify_message(text) {
        return kind;
    }
    match status.code() {
        Code::DeadlineExceeded | Code::Cancelled => ErrorKind::Timeout,
        Code::Unavailable => ErrorKind::Unreachable,
        Code::PermissionDenied | Code::Unauthenticated => ErrorKind::Denied,
        // tonic reports a broken transport as Unknown or Internal, with a message of its own.
        Code::Unknown | Code::Internal
            if text.contains("transport error") || text.contains("h2 protocol error") =>
        {
            ErrorKind::Unreachable
        }
        _ => ErrorKind::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_messages_are_classified() {
        let cases = [
            (Code::NotFound, "etcdserver: member not found", ErrorKind::MemberNotFound),
            (
                Code::FailedPrecondition,
                "etcdserver: Peer URLs already exists",
                ErrorKind::PeerUrlExists,
            ),
            (
                Code::FailedPrecondition,
                "etcdserver: can only promote a learner member which is in sync with leader",
                ErrorKind::LearnerNotReady,
            ),
            (
                Code::FailedPrecondition,
                "etcdserver: can only promote a learner member",
                ErrorKind::NotLearner,
            ),
            (Code::Unavailable, "etcdserver: unhealthy cluster", ErrorKind::UnhealthyCluster),
            (
                Code::FailedPrecondition,
                "etcdserver: too many learner members in cluster",
                ErrorKind::TooManyLearners,
            ),
            (Code::FailedPrecondition, "etcdserver: not leader", ErrorKind::NotLeader),
            (Code::Unavailable, "etcdserver: no leader", ErrorKind::NoLeader),
            (
                Code::OutOfRange,
                "etcdserver: mvcc: required revision has been compacted",
                ErrorKind::Compacted,
            ),
            (Code::Unavailable, "etcdserver: request timed out", ErrorKind::Timeout),
            (Code::Unavailable, "tcp connect error", ErrorKind::Unreachable),
            (Code::Unknown, "transport error", ErrorKind::Unreachable),
            (Code::PermissionDenied, "nope", ErrorKind::Denied),
            (Code::Internal, "nope", ErrorKind::Other),
        ];
        for (code, text, kind) in cases {
            assert_eq!(classify(&Status::new(code, text)), kind, "{text}");
        }
    }

    #[test]
    fn tls_failures_and_downgrade_conflicts_are_recognised() {
        let error = |call, message: &str| EtcdError::Call {
            endpoint: "https://192.0.2.1:2379".into(),
            call,
            kind: ErrorKind::Other,
            message: message.into(),
        };
        assert!(error("Status", "invalid peer certificate: UnknownIssuer").is_distrust());
        assert!(!error("Status", "tcp connect error").is_distrust());
        let conflict = error("Downgrade", "etcdserver: cluster has a downgrade job in progress");
        assert!(conflict.is_downgrade_conflict());
        assert!(!error("Downgrade", "etcdserver: no leader").is_downgrade_conflict());
    }
}
