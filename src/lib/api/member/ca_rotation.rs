//! What a node does for `kubectl etcd rotate-ca`: it restarts its API server, and tries the old CA on
//! its own ports.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A node's part in the replacement of the CA.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CaRotationRequest {
    /// Request to restart the node's API server. It stays until the next process is ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart: Option<ApiServerRestart>,
    /// ID of the new CA, once the old one has been removed. The agent then tries a certificate of each
    /// on the node's ports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prove: Option<String>,
}

/// Request to stop an API server's process, which the kubelet then starts again.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct ApiServerRestart {
    /// The process, as `status.caRotation.apiServer.process` names it. No other is stopped.
    pub process: String,
    /// URLs of the other API servers. The process is stopped only while all of them are ready.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<String>,
}

/// Results of `spec.caRotation`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CaRotationReport {
    /// The API server that runs on this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_server: Option<ApiServerProcess>,
    /// Result of `spec.caRotation.prove`. Absent until each port has given the expected answers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proof: Option<CaProof>,
    /// Human-readable reason why the restart or the proof has failed. The agent tries again.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
}

/// One run of an API server.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct ApiServerProcess {
    /// Identifies the process. The value changes with each restart and each reboot.
    pub process: String,
    /// URL at which the other nodes reach it.
    pub url: String,
    /// Whether it answers `/readyz` with success, or by refusing an anonymous request.
    #[serde(default)]
    pub ready: bool,
}

/// What TLS connections to a node's own ports have shown.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct CaProof {
    /// ID of the CA whose certificate each port has accepted.
    pub accepted: String,
    /// ID of the CA whose certificate each port has refused. Absent if the node has no valid
    /// certificate of an earlier CA to try.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    /// The ports, each with its purpose and its address.
    pub ports: Vec<String>,
}
