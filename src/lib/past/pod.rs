//! What the plugin and the pod that shows the past tell each other.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::question::{Answer, Question};

/// The common name in the client's certificate.
pub const USER: &str = "past";

/// What the plugin asks for. It has no secret, because it is part of the pod.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Request {
    /// The name of the EtcdCluster.
    pub cluster: String,
    /// What is read.
    pub source: Source,
    /// The only history of a continuous backup that is read, if the user has chosen one.
    #[serde(default)]
    pub history: Option<String>,
    /// What is wanted from it.
    pub question: Question,
    /// Whether the member's own history is read if the recording has stopped.
    #[serde(default)]
    pub may_use_member: bool,
    /// The only certificate that the API server accepts, in PEM format.
    pub client_certificate: String,
    /// The file in which the keys of the backup appear, and in a second line its bucket, if it needs
    /// either.
    pub sealed_identity: Option<PathBuf>,
    /// The directory that the containers share.
    pub dir: PathBuf,
}

/// Where the past is read from.
#[derive(Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Source {
    /// This node's copy of the continuous backup with this name.
    Recording(String),
    /// The revisions that this node's member has not compacted yet.
    Member,
    /// A backup or a snapshot, at this path in the pod.
    File(PathBuf),
    /// The continuous backup in the bucket.
    Bucket {
        /// Whether it is still recorded. If not, it is read as it is.
        is_current: bool,
    },
    /// The backup with this name in the bucket.
    Object(String),
}

/// The last line of the container's log.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Prepared {
    /// The answer to the request's question.
    pub answer: Answer,
    /// The API server's certificate, in PEM format.
    pub certificate: String,
}
