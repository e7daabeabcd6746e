//! Checks that a bundle fits a snapshot, and says what the data cannot show.
//!
//! The CAs are compared with those that the control plane has published in ConfigMaps, each private
//! key with its public key, and the service accounts' key with the tokens in Secrets. Every encrypted
//! value is decrypted.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use etcd_operator_types::Sha256;
use serde::Serialize;

use super::at_rest::{EncryptionConfig, Unreadable, unreadable_snapshot};
use super::bundle::{Bundle, CA_FLAGS, ENCRYPTION_FLAG, File};
use super::public_keys::{self, PublicKey, of_certificates, overlap};
use super::references;
use super::scan::{AUTHENTICATION, Evidence, ROOT_CA, Tally, scan};
use crate::error::Error;

/// The result of comparing a bundle with a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Proof {
    /// One entry for each check.
    pub findings: Vec<Finding>,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// How it came out.
    pub verdict: Verdict,
    /// What was checked. It names files, keys and objects, and quotes none.
    pub text: String,
}

/// How a check came out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, strum::Display)]
pub enum Verdict {
    /// The check passed.
    #[strum(to_string = "proven")]
    Proven,
    /// There is no evidence either way.
    #[strum(to_string = "not proven")]
    NotProven,
    /// A control plane with these files would not work with this data.
    #[strum(to_string = "mismatch")]
    Mismatch,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.verdict, self.text)
    }
}

impl Bundle {
    /// Compares the bundle with a plain snapshot, which it reads twice.
    ///
    /// # Errors
    /// When the snapshot cannot be read.
    pub fn prove(&self, snapshot: &Path) -> Result<Proof, Error> {
        let mut proof = Proof::default();
        let config = EncryptionConfig::of(self).unwrap_or_else(|| {
            proof.refute(format!("the saved file of --{ENCRYPTION_FLAG} is invalid"));
            EncryptionConfig::default()
        });
        let prefix = self.etcd_prefix();
        let evidence = scan(snapshot, &prefix, &config).map_err(unreadable_snapshot)?;
        if evidence.values.is_empty() {
            proof.refute(format!("the data has nothing under the API server's prefix {prefix}"));
        }
        proof.check_cas(self, &evidence);
        proof.check_service_accounts(self, &evidence);
        proof.check_values(&evidence);
        Ok(proof)
    }
}

impl Proof {
    /// Whether no check found a mismatch.
    #[must_use]
    pub fn fits(&self) -> bool {
        self.mismatches().next().is_none()
    }

    /// The texts of the mismatches.
    pub fn mismatches(&self) -> impl Iterator<Item = &str> {
        let failed = self.findings.iter().filter(|finding| finding.verdict == Verdict::Mismatch);
        failed.map(|finding| finding.text.as_str())
    }

    fn confirm(&mut self, text: String) {
        self.findings.push(Finding { verdict: Verdict::Proven, text });
    }

    pub(super) fn doubt(&mut self, text: String) {
        self.findings.push(Finding { verdict: Verdict::NotProven, text });
    }

    fn refute(&mut self, text: String) {
        self.findings.push(Finding { verdict: Verdict::Mismatch, text });
    }

    fn check_cas(&mut self, bundle: &Bundle, evidence: &Evidence) {
        for flag in ["client-ca-file", "requestheader-client-ca-file"] {
            if let Some(ca) = bundle.file_of(flag) {
                self.check_published(ca, evidence, AUTHENTICATION, flag);
            }
        }
        // The API server's ConfigMap keeps former CAs, so only this one shows a finished rotation.
        if let Some(controller_manager) = &bundle.controller_manager
            && let Some(path) = controller_manager.path_of("root-ca-file")
            && let Some(ca) = bundle.file(&path)
        {
            self.check_published(ca, evidence, ROOT_CA, "ca.crt");
        }
        let mut checked = BTreeSet::new();
        let cas = CA_FLAGS.into_iter().filter_map(|flag| bundle.file_of(flag));
        for ca in cas.filter(|ca| checked.insert(ca.path.clone())) {
            let name = ca.path.to_string_lossy();
            match bundle.key_of(ca) {
                Some(key) => self.check_pair(key, &of_certificates(ca.content()), &name),
                None => self.doubt(format!("the private key of {name} is not among the files")),
            }
        }
    }

    fn check_published(&mut self, ca: &File, evidence: &Evidence, config_map: &str, entry: &str) {
        let published = evidence.config_maps.get(config_map).and_then(|data| data.get(entry));
        let published = published.map(|pem| of_certificates(pem)).unwrap_or_default();
        let name = ca.path.display();
        if published.is_empty() {
            self.doubt(format!(
                "no readable ConfigMap {config_map} has a CA to compare {name} with"
            ));
        } else if overlap(&published, &of_certificates(ca.content())) {
            self.confirm(format!("{name} is the CA in ConfigMap {config_map}"));
        } else {
            self.refute(format!("{name} is not the CA in ConfigMap {config_map}"));
        }
    }

    /// Checks that a private key belongs to one of the public keys of `owner`.
    fn check_pair(&mut self, key: &File, public: &[PublicKey], owner: &str) {
        let derived = public_keys::of_private_keys(key.content());
        let name = key.path.display();
        if overlap(&derived, public) {
            self.confirm(format!("{name} is the private key of {owner}"));
        } else if derived.is_empty() && public_keys::has_private_key(key.content()) {
            self.doubt(format!("{name} has a type of key that cannot be compared with {owner}"));
        } else {
            self.refute(format!("{name} is not the private key of {owner}"));
        }
    }

    fn check_service_accounts(&mut self, bundle: &Bundle, evidence: &Evidence) {
        let api_server = &bundle.api_server;
        let flags = api_server.flags.iter().filter(|flag| flag.name == "service-account-key-file");
        let accepted: Vec<PublicKey> = flags
            .flat_map(references::in_flag)
            .filter_map(|path| bundle.file(&api_server.host_path(&path)?))
            .flat_map(|file| public_keys::all(file.content()))
            .collect();
        if let Some(key) = bundle.file_of("service-account-signing-key-file") {
            self.check_pair(key, &accepted, "--service-account-key-file");
        }
        // A token with another ID is no mismatch: it may predate a rotation, or be another cluster's.
        let mut ids = accepted.iter().map(|key| URL_SAFE_NO_PAD.encode(Sha256::digest(key)));
        if ids.any(|id| evidence.token_key_ids.contains(&id)) {
            self.confirm(
                "a token in a Secret names the service accounts' key as its signer".into(),
            );
        } else {
            self.doubt("no Secret has a token that the service accounts' key has signed".into());
        }
    }

    fn check_values(&mut self, evidence: &Evidence) {
        for (outcome, Tally { count, example }) in &evidence.values {
            let noun = if *count == 1 { "value" } else { "values" };
            let values = match &outcome.key_label {
                Some(key) => format!("{count} {noun} with {key}"),
                None if outcome.read.is_ok() => continue,
                None => format!("{count} {noun} without encryption"),
            };
            match outcome.read {
                Ok(()) => self.confirm(format!("decrypted {values}")),
                Err(why @ Unreadable::NeedsKms) => self.doubt(format!("{values}: {why}")),
                Err(why) => self.refute(format!("{values}, such as {example}: {why}")),
            }
        }
    }
}
