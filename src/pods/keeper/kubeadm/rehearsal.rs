//! Tries what a takeover needs of the keeper's own pod, while kubeadm's pod still runs the member.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::{fs, io};

use etcd_operator_node::contract::{Order, Paths};
use etcd_operator_node::render::{InitialCheck, Start};
use etcd_operator_types::KeeperReason;

use super::Kubeadm;
use super::runner::kubeadm_state;
use crate::keeper::Keeper;
use crate::process::version;

#[derive(Debug, thiserror::Error)]
enum EtcdFails {
    #[error(transparent)]
    Version(#[from] version::VersionError),
    #[error(transparent)]
    PeerUrl(#[from] etcd_operator_node::render::PeerUrlDiffers),
    #[error("{0}; correct etcd.yaml or spec.etcd")]
    Flags(#[source] version::VersionError),
}

impl Kubeadm {
    /// Records in the state what would make a takeover fail.
    pub(super) async fn rehearse(&mut self, keeper: &mut Keeper) {
        let mut found = Vec::new();
        if let Err(why) = self.try_etcd(keeper).await {
            found.push(format!("the keeper cannot run etcd: {why}"));
        }
        if let Some(order) = &keeper.order
            && keeper.file.state.reason() == Some(KeeperReason::StoodAside)
        {
            found.extend(findings(&keeper.paths, order));
        }
        kubeadm_state(keeper).findings = found;
        keeper.save("the rehearsal's result");
    }

    /// Runs the image's etcd with the member's flags, which it checks before it prints its version.
    async fn try_etcd(&mut self, keeper: &mut Keeper) -> Result<(), EtcdFails> {
        let version = version::supported(keeper.version.clone(), &keeper.args.etcd).await?;
        // The version shows that the image runs, which the controller needs to know first.
        keeper.record_version(&version);
        let Some(order) = &keeper.order else { return Ok(()) };
        let flags = self.flags(order, &version, &Start::Data(InitialCheck::On), 0)?;
        if self.accepted_flags != flags {
            let tried = version::query_with(&keeper.args.etcd, flags.clone()).await;
            tried.map_err(EtcdFails::Flags)?;
            self.accepted_flags = flags;
        }
        Ok(())
    }
}

/// Checks the directories and the port that the keeper needs. Each finding includes its remedy.
fn findings(paths: &Paths, order: &Order) -> Vec<String> {
    let unwritable = |dir: &Path| {
        let error = try_writing(dir).err()?;
        Some(format!(
            "the keeper cannot write to {}: {error}; free space there, or allow the access in the \
             node's security policy",
            dir.display()
        ))
    };
    let port = order.etcd.client_http_port;
    let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).err().map(|error| {
        format!("etcd needs 127.0.0.1:{port}: {error}; stop the process that uses this port")
    });
    let dirs = [paths.dir.as_path(), paths.data.as_path()];
    dirs.into_iter().filter_map(unwritable).chain(taken).collect()
}

/// Writes an unnamed file if the file system supports that, so that a crash leaves nothing
/// behind.
fn try_writing(dir: &Path) -> io::Result<()> {
    use rustix::fs::{Access, Mode, OFlags, access, open};
    match open(dir, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::RUSR) {
        Ok(file) => io::Write::write_all(&mut fs::File::from(file), b"\n"),
        Err(rustix::io::Errno::OPNOTSUPP) => Ok(access(dir, Access::WRITE_OK)?),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_findings_are_reported_and_nothing_is_left_behind() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::of(dir.path().into(), dir.path().into());
        let text = include_str!("../../../../tests/fixtures/format-1/documents/order.json");
        let mut order: Order = serde_json::from_str(text).unwrap();
        order.etcd.client_http_port = 0;
        assert_eq!(findings(&paths, &order), [""; 0]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);

        let other = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        order.etcd.client_http_port = other.local_addr().unwrap().port();
        let paths = Paths::of(dir.path().into(), dir.path().join("missing"));
        let found = findings(&paths, &order);
        assert!(found[0].contains("cannot write") && found[1].contains("this port"), "{found:?}");
    }
}
