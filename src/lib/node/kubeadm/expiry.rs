//! Reads when kubeadm's certificates expire: all that `kubeadm certs check-expiration` lists, and
//! one in `kubelet.conf` that the kubelet does not rotate.
//!
//! Some of them are embedded in kubeconfigs, beside their private keys. Nothing but dates and paths
//! leaves this module, and no error quotes a file's content. No `.key` file is opened.

use std::path::{Path, PathBuf};
use std::{fs, io};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use etcd_operator_etcd::yaml;
use serde_json::Value;

use super::manifest::Manifest;

/// Where kubeadm writes its kubeconfigs. Unlike the certificates' directory, it is not a setting.
pub const KUBECONFIG_DIR: &str = "/etc/kubernetes";
const DEFAULT_CERTIFICATES_DIR: &str = "/etc/kubernetes/pki";
/// The annotation that kubeadm puts on its API server's pod, as a JSON pointer.
const API_SERVER_ANNOTATION: &str =
    "/metadata/annotations/kubeadm.kubernetes.io~1kube-apiserver.advertise-address.endpoint";

/// kubeadm's name for each certificate, and its file.
const FILES: [(&str, &str, Kind); 15] = [
    ("admin.conf", "admin.conf", Kind::Kubeconfig),
    ("apiserver", "apiserver.crt", Kind::Leaf),
    ("apiserver-etcd-client", "apiserver-etcd-client.crt", Kind::Leaf),
    ("apiserver-kubelet-client", "apiserver-kubelet-client.crt", Kind::Leaf),
    ("controller-manager.conf", "controller-manager.conf", Kind::Kubeconfig),
    ("etcd-healthcheck-client", "etcd/healthcheck-client.crt", Kind::Leaf),
    ("etcd-peer", "etcd/peer.crt", Kind::Leaf),
    ("etcd-server", "etcd/server.crt", Kind::Leaf),
    ("front-proxy-client", "front-proxy-client.crt", Kind::Leaf),
    ("kubelet.conf", "kubelet.conf", Kind::Kubelet),
    ("scheduler.conf", "scheduler.conf", Kind::Kubeconfig),
    ("super-admin.conf", "super-admin.conf", Kind::Kubeconfig),
    ("ca", "ca.crt", Kind::Ca),
    ("etcd-ca", "etcd/ca.crt", Kind::Ca),
    ("front-proxy-ca", "front-proxy-ca.crt", Kind::Ca),
];

/// What a file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A CA's own certificate, which kubeadm does not renew.
    Ca,
    /// A server's or a client's certificate.
    Leaf,
    /// A kubeconfig with a client's certificate.
    Kubeconfig,
    /// The kubelet's kubeconfig. It should name a file that the kubelet rotates, and is left out then.
    /// Nothing renews a certificate that is embedded in it.
    Kubelet,
}

/// One of kubeadm's certificates on a node.
#[derive(Debug)]
pub struct CertificateFile {
    /// kubeadm's name for it.
    pub name: &'static str,
    /// The path on the node.
    pub path: PathBuf,
    /// What the file holds.
    pub kind: Kind,
    /// The expiry in seconds since 1970.
    pub expires_at: Result<i64, Unreadable>,
}

/// Why an expiry is unknown. The messages complete a sentence that starts with the file's path.
#[derive(Debug, thiserror::Error)]
pub enum Unreadable {
    /// The file, or one that it names, cannot be opened.
    #[error("cannot be read: {0}")]
    File(#[from] io::Error),
    /// The parser's error is dropped, because it may quote the private key.
    #[error("is not a kubeconfig with a current user")]
    Kubeconfig,
    /// The certificate cannot be parsed.
    #[error("has no valid certificate")]
    Certificate,
}

/// Whether kubeadm wrote this manifest of an API server.
#[must_use]
pub fn is_kubeadms_api_server(api_server: &Manifest) -> bool {
    api_server.field(API_SERVER_ANNOTATION).is_some()
}

/// kubeadm's `certificatesDir` on the node. It is taken from a flag that administrators rarely
/// override, unlike those for the serving certificate and the clients' CA.
#[must_use]
pub fn certificates_dir(api_server: &Manifest) -> PathBuf {
    let arguments = api_server.arguments();
    let in_container = arguments.get("kubelet-client-certificate").map(Path::new);
    let on_node = in_container.and_then(|file| api_server.on_node(file));
    let dir = on_node.as_deref().and_then(Path::parent);
    dir.unwrap_or(Path::new(DEFAULT_CERTIFICATES_DIR)).to_owned()
}

/// Reads the certificates of the node whose file system is at `root`.
///
/// A missing file is left out: only the first node has `super-admin.conf`, for example. So is a
/// kubeconfig whose user has no certificate.
#[must_use]
pub fn read_all(root: &Path, certificates_dir: &Path) -> Vec<CertificateFile> {
    let mut all = Vec::new();
    for (name, file, kind) in FILES {
        let path = match kind {
            Kind::Ca | Kind::Leaf => certificates_dir.join(file),
            Kind::Kubeconfig | Kind::Kubelet => Path::new(KUBECONFIG_DIR).join(file),
        };
        // A link to a file that is out of sight counts as unreadable, not as missing.
        let metadata = fs::symlink_metadata(below(root, &path));
        if metadata.is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            continue;
        }
        if let Some(expires_at) = read_expiry(root, &path, kind).transpose() {
            all.push(CertificateFile { name, path, kind, expires_at });
        }
    }
    all
}

fn read_expiry(root: &Path, path: &Path, kind: Kind) -> Result<Option<i64>, Unreadable> {
    let content = fs::read(below(root, path))?;
    let pem = match kind {
        Kind::Ca | Kind::Leaf => Some(content),
        Kind::Kubeconfig | Kind::Kubelet => client_certificate(root, &content, kind)?,
    };
    let Some(pem) = pem else { return Ok(None) };
    let expiries = etcd_operator_tls::expiries(&pem).into_iter();
    // A leaf may be followed by its CAs, and a CA by its predecessors.
    let expiry = if kind == Kind::Ca { expiries.max() } else { expiries.min() };
    expiry.map(Some).ok_or(Unreadable::Certificate)
}

/// The certificate of a kubeconfig's current user, in PEM.
fn client_certificate(
    root: &Path,
    kubeconfig: &[u8],
    kind: Kind,
) -> Result<Option<Vec<u8>>, Unreadable> {
    let config = yaml::decode(kubeconfig).ok();
    let user = config.as_ref().and_then(current_user).ok_or(Unreadable::Kubeconfig)?;
    let field = |name: &str| user.get(name).and_then(Value::as_str);
    if let Some(encoded) = field("client-certificate-data") {
        let encoded: String = encoded.split_whitespace().collect();
        return BASE64_STANDARD.decode(encoded).map(Some).or(Err(Unreadable::Certificate));
    }
    if kind == Kind::Kubelet {
        return Ok(None);
    }
    let Some(file) = field("client-certificate") else { return Ok(None) };
    Ok(Some(fs::read(below(root, &Path::new(KUBECONFIG_DIR).join(file)))?))
}

fn current_user(config: &Value) -> Option<&Value> {
    let entry = |list: &str, name: &Value| {
        config.get(list)?.as_array()?.iter().find(|entry| entry.get("name") == Some(name))
    };
    let context = entry("contexts", config.get("current-context")?)?;
    entry("users", context.pointer("/context/user")?)?.get("user")
}

fn below(root: &Path, on_node: &Path) -> PathBuf {
    root.join(on_node.strip_prefix("/").unwrap_or(on_node))
}
