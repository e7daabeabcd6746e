//! One node's keys and configuration in the clear, and the digests by which changes are noticed.

use std::fmt;
use std::path::{Path, PathBuf};

use etcd_operator_types::{Sha256, hex};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::component::{Component, Flag};
use super::public_keys;

/// The API server's flag that names its `EncryptionConfiguration`.
pub(super) const ENCRYPTION_FLAG: &str = "encryption-provider-config";
/// The API server's flags that name the cluster's own CAs.
pub(super) const CA_FLAGS: [&str; 3] =
    ["client-ca-file", "requestheader-client-ca-file", "etcd-cafile"];

/// What a new control-plane node needs besides etcd's data. Its JSON is the archive's index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Bundle {
    /// The node from which it was read.
    pub node: String,
    /// When a file or a static pod last changed, by that node's clock.
    pub changed: Timestamp,
    /// kubeadm's `certificatesDir`, if the files are laid out as kubeadm does.
    pub certificates_dir: Option<PathBuf>,
    /// How the API server runs.
    pub api_server: Component,
    /// How the controller manager runs, if the node has one.
    pub controller_manager: Option<Component>,
    /// How the scheduler runs, if the node has one.
    pub scheduler: Option<Component>,
    /// The files, ordered by path.
    #[serde(skip)]
    pub files: Vec<File>,
    /// What a new node needs too, but could not be saved.
    pub unsaved: Vec<Unsaved>,
}

/// A saved file.
#[derive(Clone, PartialEq, Eq)]
pub struct File {
    /// The absolute path on the node.
    pub path: PathBuf,
    /// The permissions with which it is written back.
    pub mode: u32,
    content: Vec<u8>,
}

impl File {
    /// The original mode is not kept, because a secret may have been protected only by its directory.
    #[must_use]
    pub fn new(path: PathBuf, content: Vec<u8>) -> Self {
        let is_public = path.extension().is_some_and(|ending| ending == "crt" || ending == "pub")
            && !public_keys::has_private_key(&content);
        Self { path, mode: if is_public { 0o644 } else { 0o600 }, content }
    }

    /// The content, which may be a private key.
    #[must_use]
    pub fn content(&self) -> &[u8] {
        &self.content
    }
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("File").field("path", &self.path).finish_non_exhaustive()
    }
}

/// Something that a new node needs, and that the administrator has to keep in another way.
#[derive(
    Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error,
)]
#[serde(tag = "kind")]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum Unsaved {
    #[error("the key of the KMS provider {provider} stays in the KMS; a new node needs its plugin")]
    Kms { provider: String },
    #[error(
        "the private key of the CA {certificate} is not on the node; a new node needs certificates \
         from that CA"
    )]
    CaKey { certificate: PathBuf },
    #[error("an external signer has the service accounts' key; a new node needs that signer")]
    ExternalSigner,
    #[error("the control plane uses {path}, which is no file of the node; keep a copy of it")]
    Missing { path: PathBuf },
    #[error("{path} is too large to be saved with the keys; keep a copy of it")]
    TooLarge { path: PathBuf },
}

impl Bundle {
    /// The file that the node has at this path.
    #[must_use]
    pub fn file(&self, host_path: &Path) -> Option<&File> {
        self.files.iter().find(|file| file.path == host_path)
    }

    /// A digest that changes whenever a new version should be saved.
    ///
    /// It may be published. Every bundle has a private key, so without that key the digest confirms
    /// no guess of a token or of a weak encryption key.
    #[must_use]
    pub fn fingerprint(&self, recipients: &[String]) -> String {
        let settings = |component: &Component| {
            json!([component.image, component.portable_flags(), component.mounts, component.env])
        };
        let settings: Vec<_> = self.components().map(settings).collect();
        let mut recipients = recipients.to_vec();
        recipients.sort();
        digest(&json!([settings, self.unsaved, recipients]).to_string(), self.files.iter())
    }

    /// Like the fingerprint, but only of what decides whether the bundle fits a snapshot.
    pub(super) fn key_set(&self) -> String {
        let encryption = self.api_server.path_of(ENCRYPTION_FLAG);
        let has_keys = |file: &&File| {
            public_keys::is_pem(&file.content) || Some(&file.path) == encryption.as_ref()
        };
        let is_about_keys = |flag: &&Flag| {
            ["ca-file", "key-file", "etcd-prefix"].iter().any(|ending| flag.name.ends_with(ending))
        };
        let flags = self.components().flat_map(|component| &component.flags);
        let flags: Vec<_> = flags.filter(is_about_keys).collect();
        digest(&json!(flags).to_string(), self.files.iter().filter(has_keys))
    }

    pub(super) fn components(&self) -> impl Iterator<Item = &Component> {
        std::iter::once(&self.api_server).chain(&self.controller_manager).chain(&self.scheduler)
    }

    /// The file that a flag of the API server names.
    pub(super) fn file_of(&self, flag: &str) -> Option<&File> {
        self.file(&self.api_server.path_of(flag)?)
    }

    /// The file with a certificate's private key, or else the file that should have it by its name.
    pub(super) fn key_of(&self, certificate: &File) -> Option<&File> {
        let certified = public_keys::of_certificates(&certificate.content);
        let is_its_key = |file: &&File| {
            public_keys::overlap(&public_keys::of_private_keys(&file.content), &certified)
        };
        let usual_paths = public_keys::key_paths(&certificate.path);
        let by_name = usual_paths.iter().find_map(|path| self.file(path));
        self.files.iter().find(is_its_key).or(by_name)
    }
}

/// The first half of a SHA-256 over a context and files, in hex.
fn digest<'a>(context: &str, files: impl Iterator<Item = &'a File>) -> String {
    let mut hasher = Sha256::default();
    hasher.update(Sha256::digest(context));
    for file in files {
        hasher.update(Sha256::digest(file.path.as_os_str().as_encoded_bytes()));
        hasher.update(Sha256::digest(&file.content));
    }
    format!("{:.32}", hex(&hasher.finalize()))
}
