//! The Unix socket on which an adopted member serves its node's relay.
//!
//! With kubeadm's flags, etcd serves gRPC through Go's HTTP server. On a listener without TLS it uses
//! its native server, which needs a third less CPU. No certificate is checked there, so the socket is
//! in a directory that only the keeper's user can enter.

use std::fs::{self, DirBuilder, Metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use etcd_operator_types::EtcdVersion;

use crate::files::remove_if_there;

const DIRECTORY: &str = "socket";
const PRIVATE: u32 = 0o700;
const OTHERS_WRITE: u32 = 0o022;
const OTHERS_ANYTHING: u32 = 0o077;

/// Why the socket cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SocketError {
    /// Its directory is not the keeper's alone.
    #[error("{} is not a directory of this user that is closed to others; remove it", .0.display())]
    NotPrivate(PathBuf),
    /// Another user could replace its directory. The parent has other files, and must stay.
    #[error("another user can write to {}; give it to root, with mode 0755", .0.display())]
    WritableParent(PathBuf),
    /// The file system or a security policy has refused it.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The socket of a node's member.
#[derive(Clone, Debug)]
pub struct MemberSocket {
    dir: PathBuf,
}

impl MemberSocket {
    /// The first etcd with which the socket is used.
    pub const OLDEST_ETCD: EtcdVersion = EtcdVersion::new(3, 5, 13);

    /// The socket that belongs to this file of the [`super::HeldFlag`].
    #[must_use]
    pub fn beside(held: &Path) -> Self {
        Self { dir: held.with_file_name(DIRECTORY) }
    }

    /// Its file.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.dir.join("etcd")
    }

    /// Creates and checks its directory, and returns the URL at which etcd may listen.
    ///
    /// # Errors
    /// When another user could reach the socket, or etcd could not create it.
    pub fn prepare(&self) -> Result<String, SocketError> {
        if let Some(parent) = self.dir.parent()
            && !is_own_directory(&fs::metadata(parent)?, OTHERS_WRITE)
        {
            return Err(SocketError::WritableParent(parent.to_owned()));
        }
        match DirBuilder::new().mode(PRIVATE).create(&self.dir) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error.into()),
            Ok(()) | Err(_) => {}
        }
        if !is_own_directory(&fs::symlink_metadata(&self.dir)?, OTHERS_ANYTHING) {
            return Err(SocketError::NotPrivate(self.dir.clone()));
        }
        // etcd exits if it cannot listen, as under a policy that allows files but no sockets.
        remove_if_there(&self.path())?;
        drop(UnixListener::bind(self.path())?);
        fs::remove_file(self.path())?;
        Ok(format!("unix://{}", self.path().display()))
    }

    /// Removes the socket and its directory. Connections that are open stay so.
    pub fn remove(&self) {
        // Nothing listens on a file that stays, and a reboot removes it.
        let _ = fs::remove_file(self.path());
        let _ = fs::remove_dir(&self.dir);
    }
}

fn is_own_directory(metadata: &Metadata, forbidden_mode: u32) -> bool {
    let is_own = metadata.uid() == rustix::process::geteuid().as_raw();
    metadata.is_dir() && is_own && metadata.mode() & forbidden_mode == 0
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    fn set_mode(dir: &Path, mode: u32) {
        fs::set_permissions(dir, fs::Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn a_directory_that_others_can_enter_or_replace_is_refused() {
        let run = tempfile::tempdir().unwrap();
        set_mode(run.path(), 0o755);
        let socket = MemberSocket::beside(&run.path().join("held"));
        let is_refused = || matches!(socket.prepare(), Err(SocketError::NotPrivate(_)));
        assert_eq!(socket.prepare().unwrap(), format!("unix://{}", socket.path().display()));
        set_mode(&socket.dir, 0o710);
        assert!(is_refused());

        socket.remove();
        let elsewhere = tempfile::tempdir().unwrap();
        set_mode(elsewhere.path(), PRIVATE);
        symlink(elsewhere.path(), &socket.dir).unwrap();
        assert!(is_refused());

        fs::remove_file(&socket.dir).unwrap();
        assert!(!is_refused());
        set_mode(run.path(), 0o775);
        assert!(matches!(socket.prepare(), Err(SocketError::WritableParent(_))));
    }
}
