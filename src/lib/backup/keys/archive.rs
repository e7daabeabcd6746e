//! Turns a bundle into an archive that `age -d | tar` opens, and back.
//!
//! The archive has an index with the flags and mounts, and each file under its path on the node. age
//! does not authenticate the writer, so the reader accepts only regular files with plain paths.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::path::{Component, Path, PathBuf};

use etcd_operator_types::{Sha256, hex};
use jiff::Timestamp;

use super::bundle::{Bundle, File};
use super::version::{FORMAT, Sealed, Version};
use crate::encryption::{Identities, encrypt};
use crate::error::Error;

const INDEX: &str = "control-plane.json";

impl Bundle {
    /// Encrypts the bundle to exactly these recipients. Not even this process can open the result.
    ///
    /// # Errors
    /// When there is no recipient, or one is invalid.
    pub fn seal(
        &self,
        cluster_uid: &str,
        recipients: &[String],
        now: Timestamp,
    ) -> Result<Sealed, Error> {
        let tar = write_tar(self)
            .map_err(|error| Error::Key(format!("cannot archive the keys: {error}")))?;
        let archive = encrypt(recipients, &tar, &[])?;
        let version = Version {
            format: FORMAT,
            cluster_uid: cluster_uid.to_owned(),
            cluster_id: String::new(),
            node: self.node.clone(),
            saved: now,
            changed: self.changed.min(now),
            fingerprint: self.fingerprint(recipients),
            key_set: self.key_set(),
            recipients: recipients.to_vec(),
            unsaved: self.unsaved.clone(),
            bytes: archive.len() as u64,
            sha256: hex(&Sha256::digest(&archive)),
        };
        Ok(Sealed { version, archive })
    }
}

impl Sealed {
    /// Decrypts the archive in memory.
    ///
    /// # Errors
    /// `Key` if no identity opens it, and `Damaged` if it is not what [`Bundle::seal`] writes.
    pub fn open(&self, identities: &Identities) -> Result<Bundle, Error> {
        self.check()?;
        let name = self.version.object();
        let explain = |error| match error {
            Error::Key(_) => Error::Key(format!(
                "{name} is encrypted to {:.200}; pass that private key with --identity FILE",
                self.version.recipients.join(", ")
            )),
            other => other,
        };
        let tar = identities.decrypt_bytes(&name, self.archive.clone().into()).map_err(explain)?;
        read_tar(&tar).ok_or_else(|| {
            Error::Damaged(format!(
                "{name} is no archive of keys; expected {INDEX} and regular files with relative paths"
            ))
        })
    }
}

fn write_tar(bundle: &Bundle) -> io::Result<Vec<u8>> {
    let index = File::new(INDEX.into(), serde_json::to_vec_pretty(bundle)?);
    let mut tar = tar::Builder::new(Vec::new());
    for file in std::iter::once(&index).chain(&bundle.files) {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(file.content().len() as u64);
        header.set_mode(file.mode);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(bundle.changed.as_second().unsigned_abs());
        let relative = file.path.strip_prefix("/").unwrap_or(&file.path);
        tar.append_data(&mut header, relative, file.content())?;
    }
    tar.into_inner()
}

/// The errors of tar and of JSON are dropped, because they quote their input.
fn read_tar(tar: &[u8]) -> Option<Bundle> {
    let mut contents = BTreeMap::<PathBuf, Vec<u8>>::new();
    for entry in tar::Archive::new(tar).entries().ok()? {
        let mut entry = entry.ok()?;
        let path = entry.path().ok()?.into_owned();
        let is_plain = path.file_name().is_some()
            && path.components().all(|part| matches!(part, Component::Normal(_)));
        if !is_plain || !entry.header().entry_type().is_file() || contents.contains_key(&path) {
            return None;
        }
        entry.read_to_end(contents.entry(path).or_default()).ok()?;
    }
    let mut bundle: Bundle = serde_json::from_slice(&contents.remove(Path::new(INDEX))?).ok()?;
    for (path, content) in contents {
        bundle.files.push(File::new(Path::new("/").join(path), content));
    }
    Some(bundle)
}
