//! The private keys of etcd's CAs on a control-plane node.
//!
//! They rest in kubeadm's directory, so that `kubeadm reset` erases them. The controller does not
//! run as root, so the files are readable by all, and [`ROOT`] keeps the node's other users out. The
//! controller's pod mounts [`DIR`] itself, and so does not pass through [`ROOT`].

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::files::{self, PathError, at};

/// The operator's directory among kubeadm's keys. Only root may enter it.
pub const ROOT: &str = etcd_operator_types::names::KEYS_ROOT;
/// The directory of the CAs' keys.
pub const DIR: &str = "/etc/kubernetes/pki/etcd-operator/ca";

/// Hardening guides run `chmod 600` on each `*.key` below kubeadm's directory, which would lock the
/// controller out.
const EXTENSION: &str = "pem";
const ROOT_MODE: u32 = 0o700;
const DIR_MODE: u32 = 0o755;
const FILE_MODE: u32 = 0o644;

/// A directory with one file for each CA, named by the CA's ID.
#[derive(Clone, Debug)]
pub struct CaKeys {
    dir: PathBuf,
}

impl CaKeys {
    /// The keys in a directory such as [`DIR`].
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into() }
    }

    /// The file of a CA's key.
    #[must_use]
    pub fn path(&self, ca_id: &str) -> PathBuf {
        self.dir.join(format!("{ca_id}.{EXTENSION}"))
    }

    /// The key of a CA in PEM format, if this node has it.
    ///
    /// # Errors
    /// When the file exists and cannot be read.
    pub fn read(&self, ca_id: &str) -> Result<Option<Vec<u8>>, PathError> {
        let path = self.path(ca_id);
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(at(&path)),
        }
    }

    /// All keys, by the ID of their CA.
    ///
    /// # Errors
    /// When the directory or a file exists and cannot be read.
    pub fn all(&self) -> Result<BTreeMap<String, Vec<u8>>, PathError> {
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
            entries => entries.map_err(at(&self.dir))?,
        };
        let mut keys = BTreeMap::new();
        for entry in entries {
            let path = entry.map_err(at(&self.dir))?.path();
            if path.extension().is_some_and(|extension| extension == EXTENSION)
                && let Some(ca_id) = path.file_stem().and_then(|stem| stem.to_str())
            {
                keys.extend(self.read(ca_id)?.map(|key| (ca_id.to_owned(), key)));
            }
        }
        Ok(keys)
    }

    /// Stores the key of a CA durably.
    ///
    /// # Errors
    /// When the file system fails.
    pub fn store(&self, ca_id: &str, key: &[u8]) -> Result<(), PathError> {
        fs::create_dir_all(&self.dir).map_err(at(&self.dir))?;
        self.restore_modes([])?;
        for dir in self.dir.ancestors().take(2) {
            files::sync_parent(dir).map_err(at(dir))?;
        }
        let path = self.path(ca_id);
        files::write_from(&path, key, FILE_MODE).map_err(at(&path))
    }

    /// Closes the parent directory to other users, and keeps the keys of these CAs open to the
    /// controller. The kubelet creates a missing directory open to all.
    ///
    /// # Errors
    /// When the file system fails.
    pub fn restore_modes<'a>(
        &self,
        ca_ids: impl IntoIterator<Item = &'a String>,
    ) -> Result<(), PathError> {
        self.dir.parent().into_iter().try_for_each(|root| set_mode(root, ROOT_MODE))?;
        set_mode(&self.dir, DIR_MODE)?;
        ca_ids.into_iter().try_for_each(|ca_id| set_mode(&self.path(ca_id), FILE_MODE))
    }
}

fn set_mode(path: &Path, mode: u32) -> Result<(), PathError> {
    if fs::metadata(path).map_err(at(path))?.permissions().mode() & 0o777 == mode {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode)).map_err(at(path))
}
