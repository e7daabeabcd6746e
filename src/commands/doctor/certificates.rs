//! Reads the certificates on a machine: those that the flags of etcd and of the API server name,
//! all of kubeadm's, and the kubelet's. Each is recorded with its signer, which decides the advice for
//! renewing it.

use std::path::Path;

use etcd_operator_etcd::yaml;
use etcd_operator_node::contract::API_SERVER_PKI;
use etcd_operator_node::kubeadm::Manifest;
use etcd_operator_node::kubeadm::expiry::{self, CertificateFile, Kind};
use etcd_operator_plan::diagnosis::{Certificate, Facts, Signer};
use etcd_operator_tls::expiries;
use etcd_operator_types::Timestamp;

use crate::local::{Machine, Program, STATIC_PODS};

/// A file that should hold a certificate.
struct Found {
    /// The path on the machine.
    path: String,
    /// Seconds since 1970, or `None` if no certificate can be read.
    expires_at: Option<i64>,
    signer: Signer,
}

/// Adds the certificates to the facts. Returns the files from which none can be read.
pub(crate) fn add(machine: &Machine, facts: &mut Facts) -> Vec<String> {
    let installer = if machine.is_kubeadms { Signer::Kubeadm } else { Signer::Other };
    let of_members =
        if facts.is_managed && !machine.is_kubeadms { Signer::Operator } else { installer };
    // At this point, `facts.certificates` holds only the serving certificates of the other members,
    // which were examined over the network. Assume that the tool which issues this member's
    // certificates has issued theirs too.
    for certificate in &mut facts.certificates {
        certificate.signer = of_members;
    }
    let etcd = machine.etcd.as_ref().map(|etcd| &etcd.program);
    let api_server = machine.api_server.as_ref();
    let by_flags = [
        named_by(etcd, "cert-file", of_members),
        named_by(etcd, "peer-cert-file", of_members),
        named_by(etcd, "trusted-ca-file", Signer::Itself),
        named_by(etcd, "peer-trusted-ca-file", Signer::Itself),
        named_by(api_server, "etcd-certfile", installer).map(with_operator_as_signer),
        named_by(api_server, "tls-cert-file", installer),
        named_by(api_server, "etcd-cafile", Signer::Itself),
    ];
    let config_error = etcd.and_then(|etcd| etcd.config_error.as_ref());
    let mut unread = Vec::from_iter(config_error.map(|config| config.path.clone()));
    let of_kubelet = missed_rotation(machine, facts.now);
    let all =
        of_kubeadm(machine).into_iter().chain(by_flags.into_iter().flatten()).chain(of_kubelet);
    for Found { path, expires_at, signer } in all {
        if unread.contains(&path) || facts.certificates.iter().any(|known| known.name == path) {
            continue;
        }
        match expires_at.map(Timestamp::from_seconds) {
            Some(expires) => facts.certificates.push(Certificate { name: path, expires, signer }),
            None => unread.push(path),
        }
    }
    unread
}

fn named_by(program: Option<&Program>, flag: &str, signer: Signer) -> Option<Found> {
    let file = program?.file(flag)?;
    let all = expiries(&std::fs::read(&file.path).unwrap_or_default()).into_iter();
    // A CA file may also hold earlier CAs, so its latest expiry counts. Any other file may hold a
    // chain, which is valid only until its earliest expiry.
    let expires_at = if signer == Signer::Itself { all.max() } else { all.min() };
    Some(Found { path: file.shown, expires_at, signer })
}

/// Changes the signer if `boot` has issued this certificate, because the operator then renews it.
fn with_operator_as_signer(found: Found) -> Found {
    let is_of_boot =
        Path::new(&found.path).parent().is_some_and(|dir| dir.ends_with(API_SERVER_PKI));
    if is_of_boot { Found { signer: Signer::Operator, ..found } } else { found }
}

/// kubeadm's certificates, if it has set up this machine's API server, even if etcd is external.
fn of_kubeadm(machine: &Machine) -> Vec<Found> {
    let manifest = machine.path(Path::new(STATIC_PODS).join("kube-apiserver.yaml"));
    let api_server = Manifest::read(&manifest).ok().flatten();
    let Some(api_server) = api_server.filter(expiry::is_kubeadms_api_server) else {
        return Vec::new();
    };
    let found = |file: CertificateFile| Found {
        path: file.path.display().to_string(),
        expires_at: file.expires_at.ok(),
        signer: match file.kind {
            Kind::Ca => Signer::Itself,
            Kind::Leaf | Kind::Kubeconfig => Signer::Kubeadm,
            Kind::Kubelet => Signer::Kubelet,
        },
    };
    let files = expiry::read_all(&machine.path("/"), &expiry::certificates_dir(&api_server));
    files.into_iter().map(found).collect()
}

/// The certificate file that `kubelet.conf` names, if it has expired. An earlier warning would be a
/// false alarm, because the kubelet may rotate it when only a tenth of its lifetime is left.
fn missed_rotation(machine: &Machine, now: Timestamp) -> Option<Found> {
    let dir = Path::new(expiry::KUBECONFIG_DIR);
    let content = std::fs::read(machine.path(dir.join("kubelet.conf"))).ok()?;
    let kubeconfig: serde_json::Value = yaml::decode(&content).ok()?;
    let file = dir.join(kubeconfig.pointer("/users/0/user/client-certificate")?.as_str()?);
    // The kubelet's symlink has an absolute target, which must be followed from the machine's root.
    let target = match machine.path(&file).read_link() {
        Ok(target) => file.parent()?.join(target),
        Err(_) => file.clone(),
    };
    let expires_at = expiries(&std::fs::read(machine.path(target)).ok()?).into_iter().min()?;
    (Timestamp::from_seconds(expires_at) <= now).then(|| Found {
        path: file.display().to_string(),
        expires_at: Some(expires_at),
        signer: Signer::Kubelet,
    })
}
