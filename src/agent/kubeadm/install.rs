//! The operator's files on a kubeadm node: puts them in place, and removes them.

use std::path::Path;
use std::{fs, io};

use etcd_operator_api::member::{RunSpec, Seat};
use etcd_operator_etcd::wal::DataDir;
use etcd_operator_node::disk;
use etcd_operator_node::kubeadm::EXCHANGED;
use etcd_operator_relay::files as relay_files;

use super::{Node, Supported};
use crate::args::agent_dir;
use crate::host::{files, processes};
use crate::member::{keeper_binary, manifest, seat};
use crate::problem::{Problem, ProblemReason};
use crate::relay::Relay;

/// The names that the operator's processes use, and kubeadm's. They are links, so that a renewal
/// takes effect even while the API is down.
const CERTIFICATES: [(&str, &str); 7] = [
    ("ca.crt", "ca.crt"),
    ("peer.crt", "peer.crt"),
    ("peer.key", "peer.key"),
    ("server.crt", "server.crt"),
    ("server.key", "server.key"),
    ("client.crt", "healthcheck-client.crt"),
    ("client.key", "healthcheck-client.key"),
];

impl Node<'_> {
    /// Puts in place what the keeper needs, apart from its order and its pod.
    pub(super) fn install(&self, found: &Supported, seat: &Seat) -> Result<(), Problem> {
        let paths = &self.paths;
        let is_own = self.has_data(seat)?;
        let is_new = seat.order.run == RunSpec::Wait;
        if !paths.kubeadm_flag().exists() && !is_own && !is_new {
            let message = format!(
                "{} does not hold the data of the member that etcd lists for this node; put that \
                 data back, or run `kubeadm reset` there and join the node again",
                paths.data.display()
            );
            return Err(Problem::new(ProblemReason::DataDirNotOurs, message));
        }
        // After `kubeadm reset` the directory must stay empty, or the next join would fail.
        if (is_own || is_new) && !paths.marker().exists() {
            // The keeper recognizes its disk by the token that it has recorded.
            let recorded = self.state()?.file_system.unwrap_or_default();
            let token = match recorded.split_once(' ') {
                Some((_, token)) => token.to_owned(),
                None => files::random_hex(16)?,
            };
            files::write(&paths.marker(), token.as_bytes(), files::SECRET)?;
        }
        if is_new && !paths.tombstone().exists() {
            files::write(&paths.tombstone(), b"", files::SECRET)?;
        }
        files::make_dir(&paths.pki(), 0o700)?;
        files::write_if_changed(&paths.kubeadm_flag(), b"", files::SECRET)?;
        let pki = self.agent.args.local_path(&found.member.pki_dir);
        for (name, target) in CERTIFICATES {
            link(&pki.join(target), &paths.pki().join(name))?;
        }
        keeper_binary::install(&self.agent.args, paths)
    }

    /// Whether the data directory holds the data of the seat's member.
    pub(super) fn has_data(&self, seat: &Seat) -> Result<bool, Problem> {
        let paths = &self.paths;
        let data =
            disk::classify(paths, "").map_err(|it| Problem::file("read", &paths.data, &it))?;
        Ok(seat::owner(seat).is_some_and(|owner| data == DataDir::Intact(owner)))
    }

    /// `kubeadm reset` removes the marker and all manifests, and leaves the operator's directory.
    /// So does a restore by hand, but only `init` and `join` go on to write kubeadm's own manifest.
    /// The IDs cannot tell: `kubeadm init` at the same address gives the same ones again.
    pub(super) fn was_reset(&self) -> bool {
        let is_missing = |path: &Path| path.try_exists().is_ok_and(|exists| !exists);
        self.paths.kubeadm_flag().exists()
            && is_missing(&self.paths.marker())
            && is_missing(&self.paths.released_flag())
            && manifest::on_disk(&self.agent.args, self.cluster()).is_ok_and(|it| it.is_none())
            && self.found.as_ref().is_ok_and(|found| !found.manifest.is_stand_in())
    }

    pub(super) fn remove_pods(&self) -> Result<(), Problem> {
        manifest::remove(&self.agent.args, self.cluster())?;
        files::remove(&Relay::new(&self.agent.args, self.cluster()).manifest())?;
        Ok(())
    }

    /// Removes the pods, and once they have stopped the files. Backups and archived data stay.
    pub(super) fn uninstall(&self) -> Result<(), Problem> {
        let (args, paths) = (&self.agent.args, &self.paths);
        if !paths.kubeadm_flag().exists() {
            return Ok(());
        }
        self.remove_pods()?;
        if processes::runs_from(&args.proc, &args.node_paths(self.cluster()).bin()) {
            return Ok(());
        }
        for dir in [paths.pki(), paths.bin(), agent_dir(paths), paths.drill()] {
            match fs::remove_dir_all(&dir) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(Problem::file("remove", &dir, &error));
                }
                Ok(()) | Err(_) => {}
            }
        }
        let relay = relay_files::Paths { dir: paths.dir.clone() };
        let of_keeper = [paths.order(), paths.state(), paths.recovery_request(), paths.etcd_log()];
        // A power cut during an exchange of the manifests leaves this file.
        let exchanged = args.static_pods().join(EXCHANGED);
        let own = [paths.original_manifest(), exchanged, paths.marker(), paths.released_flag()];
        // The flag goes last, so that an interrupted removal is repeated.
        let last = [relay.config(), relay.state(), paths.kubeadm_flag()];
        for file in of_keeper.iter().chain(&own).chain(&last) {
            files::remove(file)?;
        }
        tracing::info!("removed the operator's pods and files from the node");
        Ok(())
    }
}

fn link(target: &Path, path: &Path) -> Result<(), Problem> {
    if fs::read_link(path).is_ok_and(|found| found == target) {
        return Ok(());
    }
    files::remove(path)?;
    let linked = std::os::unix::fs::symlink(target, path);
    let synced = linked.and_then(|()| etcd_operator_node::files::sync_parent(path));
    synced.map_err(|error| Problem::file("create", path, &error))
}
