//! The CA's Secret: from the files that the user names, and what may be written over an existing
//! one.

use std::path::Path;

use etcd_operator_client::clock;
use etcd_operator_node::ca_keys::{self, CaKeys};
use etcd_operator_node::control_plane::STATIC_PODS;
use etcd_operator_node::kubeadm::Manifest;
use etcd_operator_node::{boot, host};
use etcd_operator_pki::{self as pki, CaError, Parsed};
use etcd_operator_types::Timestamp;
use k8s_openapi::api::core::v1::{Node, Secret};
use serde_json::Value;

use super::api_servers::internal_ip;
use super::error::InstallError;

/// The content of the CA's Secret.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct CaPair {
    pub(crate) cert: String,
    /// Empty if the key is on the control-plane nodes.
    pub(crate) key: String,
    /// The Secret's type, which cannot be changed once it exists.
    pub(crate) secret_type: String,
}

/// Where the private key of a CA rests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyPlace {
    Secret,
    ThisNode,
}

/// Why the CA's Secret stands in the way. The text follows the Secret's name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SecretProblem {
    #[error("does not exist; pass --ca-cert and --ca-key with the CA that boot etcd trusts")]
    Missing,
    #[error(
        "holds a different CA, and members would not trust certificates of the new one; leave out \
         --ca-cert and --ca-key to keep it. To replace a CA that no member uses, see \"The CA\" in \
         docs/install.md"
    )]
    Different,
    #[error(
        "cannot be used (keys tls.crt and tls.key): {0}. To replace the Secret, see \"The CA\" in \
         docs/install.md"
    )]
    Unusable(CaError),
}

impl CaPair {
    /// Reads the files of `--ca-cert` and `--ca-key`.
    pub(crate) fn read(cert_file: &Path, key_file: Option<&Path>) -> Result<Self, InstallError> {
        let cert = read_file("--ca-cert", cert_file)?;
        // A pipe can be read only once.
        let key = key_file
            .filter(|file| *file != cert_file)
            .map(|file| read_file("--ca-key", file))
            .transpose()?;
        let pair = Self::parse(&cert, key.as_ref().unwrap_or(&cert)).and_then(Self::unexpired);
        pair.map_err(|error| {
            let key_flag = key_file.map(|file| format!(" --ca-key {}", file.display()));
            let cert_file = cert_file.display();
            let key_flag = key_flag.unwrap_or_default();
            InstallError::Usage(format!("--ca-cert {cert_file}{key_flag}: {error}"))
        })
    }

    fn parse(cert: &[u8], key: &[u8]) -> Result<Self, CaError> {
        let parsed = Parsed::new(cert, key)?;
        Ok(Self {
            key: parsed.key_pem(),
            cert: parsed.bundle,
            secret_type: "kubernetes.io/tls".into(),
        })
    }

    /// The CA of the etcd that `etcd-operator boot` has started on this machine.
    pub(crate) fn of_local_boot() -> Result<Option<Self>, InstallError> {
        let manifest = Manifest::read(&Path::new(STATIC_PODS).join(boot::MANIFEST)).ok().flatten();
        let cert = manifest.and_then(|boot| boot.on_node(boot.value("trusted-ca-file")?.as_ref()));
        let files = cert.map(|cert| (cert.with_extension("key"), cert));
        let files = files.filter(|(key, _)| key.exists());
        files.map(|(key, cert)| Self::read(&cert, Some(&key))).transpose()
    }

    /// Whether `etcd-operator boot` has left this CA's key on this machine.
    pub(crate) fn is_of_local_boot(&self) -> bool {
        Self::of_local_boot().is_ok_and(|local| local.is_some_and(|local| local.key == self.key))
    }

    /// Where the key of a new Secret goes. Boot etcd may run on a machine that is no control-plane
    /// node, and no agent would find the key there. A Node may get its address only later.
    pub(crate) fn key_place(&self, control_plane: &[Node]) -> KeyPlace {
        let may_be_local = |node: &Node| internal_ip(node).is_none_or(host::has_address);
        match self.is_of_local_boot() && control_plane.iter().any(may_be_local) {
            true => KeyPlace::ThisNode,
            false => KeyPlace::Secret,
        }
    }

    /// Stores the key for the controller. The agents pass it on to the other control-plane nodes.
    pub(crate) fn store_key_on_this_node(&self) -> Result<(), InstallError> {
        let id = pki::key_id(self.key.as_bytes()).unwrap_or_default();
        CaKeys::new(ca_keys::DIR).store(&id, self.key.as_bytes()).map_err(|error| {
            InstallError::Checks(vec![format!("cannot store the CA's key on this node: {error}")])
        })
    }

    fn without_key(self) -> Self {
        Self { key: String::new(), ..self }
    }

    fn expiry(&self) -> Timestamp {
        let seconds = pki::validity(&self.cert).map_or(0, |validity| validity.end);
        Timestamp::from_millis(u64::try_from(seconds).unwrap_or(0).saturating_mul(1000))
    }

    fn unexpired(self) -> Result<Self, CaError> {
        let expiry = self.expiry();
        if expiry < clock::now() { Err(CaError::Expired(expiry.to_string())) } else { Ok(self) }
    }
}

/// What to write into the Secret, if anything. An existing CA is only ever renewed, never replaced
/// by another one, and a Secret without a key never gets one.
pub(crate) fn to_write(
    given: Option<CaPair>,
    place: KeyPlace,
    secret: Option<&Value>,
) -> Result<Option<CaPair>, SecretProblem> {
    let Some(secret) = secret else {
        let given = given.ok_or(SecretProblem::Missing)?;
        return Ok(Some(if place == KeyPlace::ThisNode { given.without_key() } else { given }));
    };
    let secret: Secret = serde_json::from_value(secret.clone()).unwrap_or_default();
    let data = secret.data.unwrap_or_default();
    let field = |name: &str| data.get(name).map(|bytes| bytes.0.as_slice()).unwrap_or_default();
    let (cert, key) = (field("tls.crt"), field("tls.key"));
    let has_key = !key.trim_ascii().is_empty();
    let existing = match &given {
        _ if has_key => CaPair::parse(cert, key).map_err(SecretProblem::Unusable)?,
        _ if pki::validity(&String::from_utf8_lossy(cert)).is_none() => {
            return Err(SecretProblem::Unusable(CaError::NoCertificate));
        }
        None => return Ok(None),
        // Without a key, the first certificate signs.
        Some(given) if pki::is_same(&given.cert, &String::from_utf8_lossy(cert)) => {
            CaPair::parse(cert, given.key.as_bytes()).map_err(SecretProblem::Unusable)?
        }
        Some(_) => return Err(SecretProblem::Different),
    };
    let merged = match given {
        Some(given) if !pki::is_same(&given.cert, &existing.cert) => {
            return Err(SecretProblem::Different);
        }
        // Reading both as one bundle picks the certificate that expires later, and keeps every
        // other CA that etcd trusts.
        Some(given) => {
            let both = format!("{}{}", existing.cert, given.cert);
            CaPair::parse(both.as_bytes(), existing.key.as_bytes())
                .map_err(SecretProblem::Unusable)?
        }
        None => existing.clone(),
    };
    if merged == existing {
        return Ok(None);
    }
    let merged = if has_key { merged } else { merged.without_key() };
    Ok(Some(CaPair { secret_type: secret.type_.unwrap_or(merged.secret_type), ..merged }))
}

pub(crate) fn read_file(flag: &str, path: &Path) -> Result<Vec<u8>, InstallError> {
    pki::read_file(path)
        .map_err(|error| InstallError::Usage(format!("{flag} {}: {error}", path.display())))
}
