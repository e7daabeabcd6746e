//! Chooses etcd's CA for a rebuilt pivoted cluster.
//!
//! The data's Secret says which CA signs, because a node may keep the files of one that was replaced.
//! The key is in that Secret, or else among the saved keys. Without it, a cluster of kubeadm gets a
//! new CA: its Secret is deleted, and `pivot` creates it again, as the first time. That also works
//! for a Secret that is encrypted at rest.

use std::path::{Path, PathBuf};

use etcd_operator_api::cluster::{DEFAULT_CA_SECRET, NEW_CA};
use etcd_operator_backup::keys::{Bundle, File};
use etcd_operator_client::clock;
use etcd_operator_command::links::KEY_LEAKED;
use etcd_operator_node::ca_keys::{self, CaKeys};
use etcd_operator_pki::{Ca, Parsed};
use etcd_operator_tls::ca_ids;
use etcd_operator_types::json::text;

use super::error::{Result, failed};
use super::machine::Machine;
use super::objects::{Datastore, Objects};

/// What becomes of etcd's CA.
pub(super) struct Choice {
    /// It is `None` if another installer has to supply the CA.
    pub(super) ca: Option<EtcdCa>,
    /// The key in etcd of a Secret that may have another CA.
    pub(super) outdated_secret: Option<String>,
    /// What the administrator must know.
    pub(super) note: String,
}

/// A CA with its key.
pub(super) struct EtcdCa {
    /// The signing certificate comes first.
    bundle: String,
    key: String,
    origin: Origin,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// The data's Secret has its certificate.
    Data,
    Elsewhere,
}

impl Choice {
    /// `pki_dir` is where `boot` looks for the CA. It is `None` for another installer than kubeadm.
    pub(super) fn make(
        objects: &Objects<'_>,
        keys: &Bundle,
        datastore: &Datastore,
        pki_dir: Option<&Path>,
        machine: &Machine,
    ) -> Result<Self> {
        let name = Some(text(&datastore.object, "/spec/TLS/ca/secretName"));
        let name = name.filter(|name| !name.is_empty()).unwrap_or(DEFAULT_CA_SECRET);
        let name = format!("{}/{name}", datastore.namespace());
        let secret = objects.secret(&name).unwrap_or_default();
        let on_machine = |file: &str| std::fs::read(machine.path(pki_dir?.join(file))).ok();
        let own_key = on_machine("ca.key");
        let known_keys = keys.files.iter().map(File::content).chain(own_key.as_deref());
        let of_api_server =
            api_server_ca_path(keys).and_then(|path| keys.file(&path)).map(File::content);

        let found = match secret.get("tls.crt").map(String::as_bytes) {
            Some(bundle) => secret
                .get("tls.key")
                .and_then(|key| EtcdCa::new(bundle, key.as_bytes(), Origin::Data))
                .or_else(|| EtcdCa::of_first(bundle, known_keys, Origin::Data)),
            // The Secret is missing, or only a KMS can read it.
            None => of_api_server
                .and_then(|bundle| EtcdCa::of_first(bundle, known_keys, Origin::Elsewhere)),
        };
        if pki_dir.is_none() {
            let is_in_secret = secret.get("tls.key").is_none_or(|key| !key.is_empty());
            let note = match &found {
                _ if is_in_secret => reminder(found.as_ref()),
                Some(ca) => format!("{}. {}", ca.place_of_key(), reminder(Some(ca))),
                None => format!(
                    "The backup lacks the key of etcd's CA. Start boot etcd with the installer's CA \
                     or a new one, and delete Secret {name} before you install the operator"
                ),
            };
            return Ok(Self { ca: found, outdated_secret: None, note });
        }

        // The lost nodes' part in a replacement cannot be continued, and its aim was a new CA.
        let annotations = datastore.object.pointer("/metadata/annotations");
        let is_being_replaced = annotations.is_some_and(|all| all.get(NEW_CA).is_some());
        let (note, ca) = match found {
            Some(ca) if !is_being_replaced => (reminder(Some(&ca)), ca),
            _ => {
                let why = if is_being_replaced {
                    "its CA was being replaced at the backup's time"
                } else {
                    "the backup lacks the key of the CA of its time"
                };
                let note = format!(
                    "etcd gets a new CA, because {why}. Kubernetes' own CAs stay. Clients of etcd \
                     other than the API servers need new certificates"
                );
                // An interrupted run may have written the new CA already. An old one may have leaked.
                let in_secret = secret.get("tls.crt").map(String::as_bytes);
                let old =
                    Vec::from_iter(in_secret.into_iter().chain(of_api_server).flat_map(ca_ids));
                let written = on_machine("ca.crt")
                    .zip(own_key)
                    .and_then(|(bundle, key)| EtcdCa::new(&bundle, &key, Origin::Elsewhere))
                    .filter(|ca| !ca.ids().iter().any(|id| old.contains(id)));
                (note, written.map_or_else(EtcdCa::generate, Ok)?)
            }
        };
        let outdated_secret =
            (ca.origin == Origin::Elsewhere).then(|| objects.key(&format!("secrets/{name}")));
        Ok(Self { ca: Some(ca), outdated_secret, note })
    }
}

impl EtcdCa {
    fn new(bundle: &[u8], key: &[u8], origin: Origin) -> Option<Self> {
        let parsed = Parsed::new(bundle, key).ok()?;
        Some(Self { key: parsed.key_pem(), bundle: parsed.bundle, origin })
    }

    /// The first CA of a bundle, if one of the files is its key. A later CA may be one that has leaked.
    fn of_first<'a>(
        bundle: &[u8],
        files: impl Iterator<Item = &'a [u8]>,
        origin: Origin,
    ) -> Option<Self> {
        let signer = ca_ids(bundle).into_iter().next()?;
        let mut cas = files.filter_map(|key| Self::new(bundle, key, origin));
        cas.find(|ca| ca.ids().first() == Some(&signer))
    }

    fn generate() -> Result<Self> {
        let (bundle, key) = Ca::generate(DEFAULT_CA_SECRET, clock::now()).map_err(failed)?;
        Ok(Self { bundle, key, origin: Origin::Elsewhere })
    }

    /// Puts this CA into the directory in which `boot` looks for it, in place of the saved files.
    /// If the machine has another CA there, the usual check for conflicts refuses.
    pub(super) fn add_to(&self, keys: &mut Bundle, pki_dir: &Path, machine: &Machine) {
        let certificate = File::new(pki_dir.join("ca.crt"), self.bundle.clone().into());
        let key = File::new(pki_dir.join("ca.key"), self.key.clone().into());
        keys.files.retain(|saved| saved.path != certificate.path && saved.path != key.path);
        let on_machine = |file: &File| std::fs::read(machine.path(&file.path)).unwrap_or_default();
        let has_certificate = ca_ids(&on_machine(&certificate)) == self.ids();
        let has_key = Parsed::new(self.bundle.as_bytes(), &on_machine(&key))
            .is_ok_and(|found| found.key_pem() == self.key);
        let needed = [(!has_certificate).then_some(certificate), (!has_key).then_some(key)];
        keys.files.splice(..0, needed.into_iter().flatten());
    }

    /// Warnings about the saved files at these paths that lack the CA which signs in the data.
    pub(super) fn disagreements(&self, keys: &Bundle, paths: &[PathBuf]) -> Vec<String> {
        let signer = self.ids().into_iter().next().filter(|_| self.origin == Origin::Data);
        let Some(signer) = signer else { return Vec::new() };
        let saved = keys.files.iter().filter(|file| paths.contains(&file.path));
        let others = saved.filter(|file| !ca_ids(file.content()).contains(&signer));
        let describe = |file: &File| {
            format!(
                "the saved {} has another CA for etcd ({}) than the data ({signer}), so the CA was \
                 replaced before or after this backup. The operator uses the data's CA",
                file.path.display(),
                ca_ids(file.content()).join(", ")
            )
        };
        others.map(describe).collect()
    }

    fn place_of_key(&self) -> String {
        let signer = self.ids().into_iter().next().unwrap_or_default();
        let file = CaKeys::new(ca_keys::DIR).path(&signer);
        format!("The controller needs the key of etcd's CA in {}", file.display())
    }

    fn ids(&self) -> Vec<String> {
        ca_ids(self.bundle.as_bytes())
    }
}

/// The node's path of the file with the CAs for etcd that the API server trusts.
pub(super) fn api_server_ca_path(keys: &Bundle) -> Option<PathBuf> {
    keys.api_server.host_path(Path::new(keys.api_server.flag("etcd-cafile")?))
}

/// Says which CAs the rebuilt etcd trusts. Nothing in a backup shows whether they were replaced
/// later.
fn reminder(ca: Option<&EtcdCa>) -> String {
    let ids = ca.map(|ca| format!(" ({})", ca.ids().join(", "))).unwrap_or_default();
    format!(
        "etcd will trust the CA of the backup's time{ids}. If you have replaced that CA since, its \
         key opens etcd again, so replace it once more after the pivot: {KEY_LEAKED}"
    )
}
