//! Finds the CAs and the client certificates on this machine with which etcd can be called.
//!
//! The flags of etcd and of the API server name most of them, and installers put others beside those.
//! An expired certificate is left out, so that a valid one can still reach etcd for the diagnosis.

use std::path::{Path, PathBuf};

use etcd_operator_client::clock;
use etcd_operator_tls::{client_config, expiries, insecure_client_config};
use etcd_operator_types::Timestamp;
use rustls::ClientConfig;

use crate::local::{Machine, Program};

/// Where Debian and Red Hat keep the CAs that etcdctl trusts without `--cacert`.
const SYSTEM_CAS: [&str; 2] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

/// The CAs with which this machine verifies etcd, followed by the system's, in PEM.
pub(crate) fn trusted(machine: &Machine) -> Vec<u8> {
    let etcd = machine.etcd.as_ref().map(|etcd| &etcd.program);
    let named = [
        machine.api_server.as_ref().and_then(|server| server.file("etcd-cafile")),
        etcd.and_then(|etcd| etcd.file("trusted-ca-file")),
        etcd.and_then(|etcd| etcd.file("peer-trusted-ca-file")),
        // Trust the serving certificate's file too: it may be self-signed, or include its CA.
        etcd.and_then(|etcd| etcd.file("cert-file")),
        etcd.map(|etcd| etcd.data_dir().join("fixtures/client/cert.pem")),
    ];
    let read = |path: PathBuf| std::fs::read(path).ok();
    let own = named.into_iter().flatten().filter_map(|file| read(file.path));
    Vec::from_iter(own.chain(SYSTEM_CAS.iter().find_map(|path| read(path.into())))).join(&b'\n')
}

/// Why a certificate or a key with this name cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error("{0}: {1}")]
    Read(String, #[source] std::io::Error),
    #[error("{0}: {1}")]
    Tls(String, #[source] etcd_operator_tls::TlsError),
    #[error("{0} has expired")]
    Expired(String),
}

/// A certificate and its key, in PEM.
pub(crate) struct Identity {
    pub(crate) cert: Vec<u8>,
    pub(crate) key: Vec<u8>,
}

impl Identity {
    /// The form that a TLS configuration takes.
    pub(crate) fn as_pair(&self) -> (&[u8], &[u8]) {
        (self.cert.as_slice(), self.key.as_slice())
    }
}

/// The certificates on this machine that etcd may accept from a client, the likeliest first.
pub(crate) fn client_certificates(machine: &Machine) -> Vec<Result<Identity, FileError>> {
    let etcd = machine.etcd.as_ref().map(|etcd| &etcd.program);
    let of_flags = |program: Option<&Program>, cert, key| {
        Some((program?.file(cert)?.path, program?.file(key)?.path))
    };
    let beside = |cert: &str, key: &str| {
        let server = etcd?.file("cert-file")?.path;
        Some((server.with_file_name(cert), server.with_file_name(key)))
            .filter(|(cert, _)| cert.exists())
    };
    // kubespray names a client certificate in etcd's own environment.
    let of_variables =
        || Some((etcd?.variable("ETCDCTL_CERT")?.path, etcd?.variable("ETCDCTL_KEY")?.path));
    let mut candidates = Vec::from_iter(
        [
            beside("healthcheck-client.crt", "healthcheck-client.key"),
            beside("client.crt", "client.key"),
            of_variables(),
            of_flags(machine.api_server.as_ref(), "etcd-certfile", "etcd-keyfile"),
            of_flags(etcd, "cert-file", "key-file"),
            of_flags(etcd, "peer-cert-file", "peer-key-file"),
        ]
        .into_iter()
        .flatten(),
    );
    candidates.dedup();
    candidates.iter().map(|(cert, key)| identity(cert, key)).collect()
}

fn identity(cert: &Path, key: &Path) -> Result<Identity, FileError> {
    let name = |path: &Path| path.file_name().unwrap_or_default().display().to_string();
    let read = |path| std::fs::read(path).map_err(|why| FileError::Read(name(path), why));
    let chain = read(cert)?;
    let secret = read(key)?;
    etcd_operator_tls::identity(&chain, &secret).map_err(|why| FileError::Tls(name(cert), why))?;
    match expiries(&chain).first() {
        Some(end) if Timestamp::from_seconds(*end) <= clock::now() => {
            Err(FileError::Expired(name(cert)))
        }
        Some(_) | None => Ok(Identity { cert: chain, key: secret }),
    }
}

/// The configuration with which a program calls others, from the flags that name its CA, its
/// certificate and its key. Without a CA nothing is verified.
pub(crate) fn as_client(program: &Program, [ca, cert, key]: [&str; 3]) -> Option<ClientConfig> {
    let files = program.file(cert).zip(program.file(key));
    let own = files.and_then(|(cert, key)| identity(&cert.path, &key.path).ok());
    let own = own.as_ref().map(Identity::as_pair);
    match program.file(ca).and_then(|file| std::fs::read(file.path).ok()) {
        Some(ca) => client_config(&ca, own).ok(),
        None => insecure_client_config(own).ok(),
    }
}

/// The configuration with which this machine's member calls its peers.
pub(crate) fn as_peer(etcd: &Program) -> Option<ClientConfig> {
    let [cert, key] = match etcd.get("peer-client-cert-file") {
        Some(_) => ["peer-client-cert-file", "peer-client-key-file"],
        None => ["peer-cert-file", "peer-key-file"],
    };
    as_client(etcd, ["peer-trusted-ca-file", cert, key])
}
