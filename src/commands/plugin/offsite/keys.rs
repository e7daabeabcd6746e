//! Chooses the recipients of the backup: those that it has, the user's, and one for its drills.
//!
//! The drills' private key is in a Secret, and so is lost with the cluster. The controller never
//! encrypts the control plane's keys to it. So at least one other key must be outside of the cluster.
//!
//! Only the keys on the command line are allowed to open the control plane's keys. A recipient that is
//! only in the EtcdBackup may have been added by a user who may not read the CAs' keys.

use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use etcd_operator_api::cluster::BackupEncryption;
use etcd_operator_backup::{Identities, check_recipients, directory_of};
use etcd_operator_types::text;

use super::existing::{Existing, identities_in};
use super::refusal::Refusal;

/// The keys of the backup.
pub(super) struct Keys {
    pub(super) encryption: BackupEncryption,
    /// The recipients whose private keys are in no Secret of the cluster, and open all that a
    /// rebuild needs.
    pub(super) outside: Vec<String>,
    /// `spec.backupKeyRecipients` of the EtcdCluster.
    pub(super) of_control_plane: Vec<String>,
    pub(super) file: Option<KeyFile>,
    /// The drills' key, if it is not in its Secret yet.
    pub(super) new_drill_key: Option<Identities>,
}

/// The file of `--key-file`.
pub(super) struct KeyFile {
    pub(super) path: PathBuf,
    pub(super) keys: Identities,
    /// Whether it has yet to be written.
    is_new: bool,
}

impl Keys {
    /// `given` are the public keys on the command line.
    pub(super) fn choose(
        mut given: Vec<String>,
        key_file: Option<&Path>,
        existing: &Existing,
    ) -> Result<Self, Refusal> {
        let before = existing.encryption();
        let mut recipients = before.map(|before| before.recipients.clone()).unwrap_or_default();
        // The control plane's keys are encrypted once for all backups, so the recipients of all must
        // be of one kind.
        let known = [recipients.as_slice(), &given, &existing.other_recipients()].concat();
        let file = key_file.map(|path| KeyFile::open(path, &known)).transpose()?;
        given.extend(file.iter().flat_map(|file| file.keys.recipients()));

        let named = before.and_then(|before| before.identity_secret.clone());
        let identity_secret = named.unwrap_or_else(|| existing.secret_name.clone());
        let stored = stored_drill_key(&identity_secret, existing)?;
        let kind = [known.as_slice(), &given].concat();
        let new_drill_key = stored.is_none().then(|| Identities::generate_beside(&kind));
        let drill =
            Vec::from_iter(stored.iter().chain(&new_drill_key).flat_map(Identities::recipients));
        let in_secrets = existing.identities.iter().flat_map(|(_, keys)| keys.recipients());
        let inside = Vec::from_iter(in_secrets.chain(drill.clone()));
        if given.iter().any(|key| inside.contains(key)) {
            return Err(Refusal::KeyInCluster);
        }

        let mut cluster = existing.cluster.spec.clone();
        for key in &given {
            if !cluster.allows_keys_for(key) {
                cluster.backup_key_recipients.push(key.clone());
            }
        }
        if !drill.iter().any(|key| recipients.contains(key)) {
            given.extend(drill.into_iter().next());
        }
        for key in given {
            if !recipients.contains(&key) {
                recipients.push(key);
            }
        }
        let mut outside = recipients.clone();
        outside.retain(|key| !inside.contains(key));
        outside.retain(|key| !existing.has_control_plane() || cluster.allows_keys_for(key));
        if outside.is_empty() {
            return Err(Refusal::NoKey);
        }
        check_recipients(&[recipients.as_slice(), &known].concat())?;
        let encryption = BackupEncryption { recipients, identity_secret: Some(identity_secret) };
        let of_control_plane = cluster.backup_key_recipients;
        Ok(Self { encryption, outside, of_control_plane, file, new_drill_key })
    }

    /// Whether a recipient's private key exists only in this process so far.
    pub(super) fn has_new_key(&self) -> bool {
        self.new_drill_key.is_some() || self.new_file().is_some()
    }

    /// The key file, if it has yet to be written.
    pub(super) fn new_file(&self) -> Option<&Path> {
        self.file.as_ref().filter(|file| file.is_new).map(|file| file.path.as_path())
    }

    /// Writes a new key file durably, and returns its path.
    pub(super) fn write_new_file(&self) -> Result<Option<&Path>, Refusal> {
        let Some(file) = self.file.as_ref().filter(|file| file.is_new) else { return Ok(None) };
        file.write().map_err(|error| unusable(&file.path, error))?;
        Ok(Some(&file.path))
    }
}

fn stored_drill_key(secret: &str, existing: &Existing) -> Result<Option<Identities>, Refusal> {
    if let Some((_, keys)) = existing.identities.iter().find(|(name, _)| name == secret) {
        return Ok(Some(keys.clone()));
    }
    // An interrupted run, or one with --manifests, has left a key that no spec names yet.
    let has_key = existing.entry(BackupEncryption::SECRET_KEY).is_some();
    has_key.then(|| identities_in(existing.secret.as_ref(), secret)).transpose()
}

impl KeyFile {
    /// Reads the file, or else makes a key that may stand beside `recipients`.
    fn open(path: &Path, recipients: &[String]) -> Result<Self, Refusal> {
        if path == Path::new("-") {
            return Err(unusable(path, "name a file; the key is never printed"));
        }
        let (keys, is_new) = match std::fs::read(path) {
            Ok(bytes) => {
                let keys = text::decode(&bytes).parse::<Identities>();
                let hint = "For a new key, name a file that does not exist";
                (keys.map_err(|error| unusable(path, format!("{error}. {hint}")))?, false)
            }
            Err(error) if error.kind() == ErrorKind::NotFound && directory_of(path).is_dir() => {
                (Identities::generate_beside(recipients), true)
            }
            Err(error) => return Err(unusable(path, error)),
        };
        let path = std::path::absolute(path).map_err(|error| unusable(path, error))?;
        Ok(Self { path, keys, is_new })
    }

    fn write(&self) -> std::io::Result<()> {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&self.path)?;
        let written = file.write_all(self.keys.to_key_file().as_bytes());
        if let Err(error) = written.and_then(|()| file.sync_all()) {
            // The next run would refuse a part of a key.
            let _ = std::fs::remove_file(&self.path);
            return Err(error);
        }
        File::open(directory_of(&self.path))?.sync_all()
    }
}

fn unusable(path: &Path, why: impl ToString) -> Refusal {
    Refusal::KeyFile { path: path.to_owned(), why: why.to_string() }
}
