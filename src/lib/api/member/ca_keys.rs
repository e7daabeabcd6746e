//! How the keys of etcd's CAs reach the control-plane nodes. They pass through the API only
//! encrypted, to a key that exists in the memory of one agent.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::cluster::NextCa;

/// The CAs' keys that a control-plane node is to keep, and to pass on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct CaKeysSpec {
    /// IDs of the CAs whose keys the node keeps. The first CA signs.
    pub wanted: Vec<String>,
    /// Keys that this node lacks, encrypted for its agent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub incoming: Vec<EncryptedKey>,
    /// Keys that other control-plane nodes lack, and that this node is to encrypt for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub requests: Vec<KeyRequest>,
    /// ID of a request to generate a new CA on this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generate: Option<String>,
}

/// The CAs' keys on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct CaKeysStatus {
    /// IDs of the CAs whose keys are on the node.
    #[serde(default)]
    pub held: Vec<String>,
    /// The keys that `spec.caKeys.requests` asks for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outgoing: Vec<EncryptedKey>,
    /// The CA that `spec.caKeys.generate` asks for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generated: Option<NextCa>,
}

/// A key that an agent lacks.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct KeyRequest {
    /// ID of the CA.
    pub ca: String,
    /// That agent's `status.agentRecipient`.
    pub recipient: String,
}

/// A CA's key that only one agent can decrypt.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct EncryptedKey {
    /// The CA, and the agent that can decrypt its key.
    pub request: KeyRequest,
    /// The key, encrypted with age, in hexadecimal.
    pub ciphertext: String,
}
