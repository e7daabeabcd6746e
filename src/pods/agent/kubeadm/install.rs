//! The operator's files on a kubeadm node: puts them in place, and removes them.

use std::fs;
use std::path::{Path, PathBuf};

use etcd_operator_api::member::{RunSpec, Seat};
use etcd_operator_etcd::wal::DataDir;
use etcd_operator_node::contract::{Layout, Paths};
use etcd_operator_node::disk;
use etcd_operator_node::kubeadm::{Certificates, EXCHANGED, Manifest, Member};
use etcd_operator_relay::files as relay_files;

use super::{KubeadmEtcd, Node};
use crate::args::{AgentArgs, agent_dir};
use crate::host::kubeadm::{adopted_data, linked_directories, manifest_path};
use crate::host::{files, processes};
use crate::member::{keeper_binary, manifest, seat};
use crate::problem::{Problem, ProblemReason};
use crate::relay::Relay;

/// Why the operator cannot work with a member's directories.
#[derive(Debug, thiserror::Error)]
pub(super) enum DirectoryError {
    #[error(
        "etcd's data is in {0}, and the member was adopted in {1}; if you restored a snapshot there \
         and no member runs on the old data, run `etcd-operator release --local` on this node"
    )]
    Moved(PathBuf, PathBuf),
    #[error(
        "the agent cannot see {0}; if that exists, run `etcd-operator adopt` to mount it, or \
         see Adopt with Helm or a manifest in docs/kubeadm.md"
    )]
    NotMounted(PathBuf),
    #[error(transparent)]
    NoExec(#[from] keeper_binary::NoExec),
}

/// Checks that the member's files are where the operator can use them.
pub(super) fn check(args: &AgentArgs, member: &Member) -> Result<(), DirectoryError> {
    let mut needed = vec![member.certificates.ca.clone()];
    match adopted_data(args) {
        Some(adopted) if adopted != member.data_dir => {
            return Err(DirectoryError::Moved(member.data_dir.clone(), adopted));
        }
        Some(_) => {}
        None => {
            keeper_binary::check_executable(args)?;
            needed.push(member.data_dir.clone());
            needed.extend(links(args, member).map(|(_, target)| target));
        }
    }
    let missing = needed.into_iter().find(|path| !args.local_path(path).exists());
    missing.map_or(Ok(()), |path| Err(DirectoryError::NotMounted(path)))
}

/// The cluster's paths in the agent's container. Each node may have its data elsewhere.
pub(super) fn paths(args: &AgentArgs, cluster: &str, found: Option<&KubeadmEtcd>) -> Paths {
    let paths = args.paths(cluster);
    if paths.layout == Layout::Kubeadm {
        return paths;
    }
    paths.with_kubeadm(
        &args.local_path(found.map_or(&args.data_root, |found| &found.member.data_dir)),
    )
}

/// The names in the cluster's `pki` directory, each with the file of kubeadm's that it links to.
/// Unlike with copies, a renewal takes effect even while the API is down.
fn links(args: &AgentArgs, member: &Member) -> [(&'static str, PathBuf); 7] {
    let Certificates { ca, server_cert, server_key, peer_cert, peer_key } =
        member.certificates.clone();
    let healthcheck = ["crt", "key"]
        .map(|extension| member.pki_dir.join(format!("healthcheck-client.{extension}")));
    // etcd runs without the health check's certificate, so that may be missing. The peer
    // certificate is valid for clients too.
    let exists = healthcheck.iter().all(|file| args.local_path(file).exists());
    let [cert, key] = if exists { healthcheck } else { [peer_cert.clone(), peer_key.clone()] };
    [
        ("ca.crt", ca),
        ("peer.crt", peer_cert),
        ("peer.key", peer_key),
        ("server.crt", server_cert),
        ("server.key", server_key),
        ("client.crt", cert),
        ("client.key", key),
    ]
}

impl Node<'_> {
    /// Puts in place what the keeper needs, apart from its order and its pod.
    pub(super) fn install(&self, found: &KubeadmEtcd, seat: &Seat) -> Result<(), Problem> {
        let paths = &self.paths;
        let has_data = self.has_data(seat)?;
        let is_new = seat.order.run == RunSpec::Wait;
        if !paths.kubeadm_flag().exists() && !has_data && !is_new {
            let message = format!(
                "{} does not hold the data of the member that etcd lists for this node; see \
                 DataDirNotOurs in docs/runbooks/reasons.md",
                paths.data.display()
            );
            return Err(Problem::new(ProblemReason::DataDirNotOurs, message));
        }
        // After `kubeadm reset` the directory must stay empty, or the next join would fail.
        if (has_data || is_new) && !paths.marker().exists() {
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
        // `kubeadm reset` leaves this link on a node that belonged to a pivoted cluster.
        if paths.pki().is_symlink() && !paths.pki().exists() {
            files::remove(&paths.pki())?;
        }
        files::make_dir(&paths.pki(), 0o700)?;
        let data = paths.data.as_os_str().as_encoded_bytes();
        files::write_if_changed(&paths.kubeadm_flag(), data, files::SECRET)?;
        self.link_certificates(&found.member)?;
        keeper_binary::install(&self.agent.args, paths)
    }

    /// Creates the links. Existing ones are changed only if all new targets are in directories that
    /// the running pods mount.
    fn link_certificates(&self, member: &Member) -> Result<(), Problem> {
        let args = &self.agent.args;
        let pki = self.paths.pki();
        let mounted = linked_directories(&self.paths);
        let links = links(args, member).map(|(name, to)| (pki.join(name), args.local_path(&to)));
        let is_usable =
            |to: &Path| to.exists() && to.parent().is_some_and(|parent| mounted.contains(parent));
        // The links change together, because a certificate must match its key.
        if links.iter().all(|(_, to)| is_usable(to)) || links.iter().any(|(at, _)| !at.is_symlink())
        {
            links.iter().try_for_each(|(at, to)| link(to, at))?;
        }
        Ok(())
    }

    /// Whether the data directory holds the data of the seat's member.
    pub(super) fn has_data(&self, seat: &Seat) -> Result<bool, Problem> {
        let paths = &self.paths;
        let data = disk::classify(paths, "")
            .map_err(|error| Problem::file("read", &paths.data, &error))?;
        Ok(seat::owner(seat).is_some_and(|owner| data == DataDir::Intact(owner)))
    }

    /// Whether the node has a new member after `kubeadm reset` and `init` or `join`.
    ///
    /// A reset removes the marker and all manifests, and leaves the operator's directory. A manual
    /// restore does the same, but does not go on to write kubeadm's own manifest. The member's IDs
    /// do not show a reset, because `kubeadm init` at the same address generates the same ones.
    pub(super) fn was_reset(&self) -> bool {
        let is_missing = |path: &Path| path.try_exists().is_ok_and(|exists| !exists);
        let args = &self.agent.args;
        // The marker is looked for in the new manifest's data directory, which may differ from
        // the adopted one.
        let is_new = |manifest: Manifest| {
            let marker =
                |dir: PathBuf| self.paths.clone().with_kubeadm(&args.local_path(&dir)).marker();
            !manifest.is_stand_in()
                && manifest.data_dir().is_some_and(|dir| is_missing(&marker(dir)))
        };
        self.paths.kubeadm_flag().exists()
            && is_missing(&self.paths.released_flag())
            && manifest::on_disk(args, self.cluster()).is_ok_and(|own| own.is_none())
            && Manifest::read(&manifest_path(args))
                .is_ok_and(|manifest| manifest.is_some_and(is_new))
    }

    /// Removes the pods, and once they have stopped the files. Backups and archived data stay.
    pub(super) fn uninstall(&self) -> Result<(), Problem> {
        let args = &self.agent.args;
        let paths = &self.paths;
        if !paths.kubeadm_flag().exists() {
            return Ok(());
        }
        manifest::remove(args, self.cluster())?;
        files::remove(&Relay::new(args, self.cluster()).manifest())?;
        super::expiry::remove_pod(args, self.cluster())?;
        if processes::runs_from(&args.proc, &args.node_paths(self.cluster()).bin()) {
            return Ok(());
        }
        for dir in [paths.pki(), paths.bin(), agent_dir(paths), paths.drill()] {
            files::remove_dir(&dir)?;
        }
        let relay = relay_files::Paths { dir: paths.dir.clone() };
        let keeper_files =
            [paths.order(), paths.state(), paths.recovery_request(), paths.etcd_log()];
        // A power cut during an exchange of the manifests leaves this file.
        let exchanged = args.static_pods().join(EXCHANGED);
        let own = [paths.original_manifest(), exchanged, paths.marker(), paths.released_flag()];
        // The flag goes last, so that an interrupted removal is repeated.
        let last = [relay.config(), relay.state(), paths.kubeadm_flag()];
        for file in keeper_files.iter().chain(&own).chain(&last) {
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
