//! The member's static pod manifest. Whatever changes in normal operation is in the order instead.
//!
//! Rewriting the manifest restarts etcd. So it is rewritten only when its [`Inputs`] change, and
//! never because a newer agent would render it differently. The manifest has a digest of its inputs
//! in an annotation. The agent keeps a copy, and restores it if the file is edited or deleted.

pub(crate) mod forced;
pub(crate) mod kubeadm;
mod template;

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use etcd_operator_api::member::{PodStatus, RunSpec, Seat};
use etcd_operator_node::contract::{Paths, StaticPod};

pub(crate) use self::template::Manifest;
use self::template::{Inputs, digest, parse, render};
use crate::args::{AgentArgs, agent_dir, manifest_copy};
use crate::host::file_cache::FileCache;
use crate::host::files;
use crate::host::key_dirs::KeyDirs;
use crate::host::static_pods::{self, Priority};
use crate::problem::{Problem, ProblemReason};
use crate::validate::allow_image;

/// Whether the pod may be replaced, which restarts its etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replace {
    /// No etcd runs in the pod.
    Idle,
    /// etcd runs and must stay up. Otherwise all nodes could restart their members at once.
    No,
    /// etcd runs, but the other voters are a quorum without it, or an admin forced the rollout.
    Yes,
}

/// Writes the manifest if it is missing or was edited, or if its inputs changed and the pod may be
/// replaced. Returns whether it wrote.
///
/// `running` is the digest of the manifest that the running keeper was started from, if known.
///
/// Fails if the file is not this operator's or cannot be written, if the image is not allowed, or
/// if the inputs changed without a rollout request.
pub(crate) fn apply(
    args: &AgentArgs,
    cluster: &str,
    seat: &Seat,
    priority: Priority,
    running: Option<&str>,
    replace: Replace,
) -> Result<bool, Problem> {
    let paths = args.paths(cluster);
    let node = args.node_paths(cluster);
    let inputs = Inputs::new(args, cluster, &seat.pod, seat.probe_port, &node);
    let digest = digest(&inputs)?;
    check_ownership(args, cluster)?;
    let existing = Existing { copy: saved_copy(args, cluster)?, on_disk: on_disk(args, cluster)? };
    let is_rolled_back = seat.roll_out.as_ref().is_some_and(|request| {
        forced::rolled_back_id(&paths).is_ok_and(|id| id.as_ref() == Some(&request.id))
    });
    let may_write = existing.is_current(&digest, running) || existing.may_replace(seat, replace);
    if is_rolled_back || !may_write {
        return keep_existing(args, cluster, seat, running, &existing);
    }
    files::make_dir(&agent_dir(&paths), 0o700)?;
    let previous = existing.on_disk.as_ref().or(existing.copy.as_ref());
    if let Some(previous) = previous.filter(|old| replace == Replace::Yes && old.digest != digest) {
        forced::record(&paths, seat, previous, &digest)?;
    }
    let text = match existing.with_digest(&digest) {
        // Another version of the agent may have rendered the same inputs differently.
        Some(manifest) => manifest.text.clone(),
        None => {
            // Only new manifests are checked, so that a running member stays managed when the
            // allowed images change.
            allow_image("spec.seat.image", &seat.pod.image, &args.allowed_image_prefixes)?;
            let mut pod = render(&inputs, &digest, &uid_seed(&paths)?, priority);
            KeyDirs::new(args, cluster).extend_pod(pod.spec.get_or_insert_default());
            static_pods::encode(&pod)?
        }
    };
    write(args, cluster, &text)
}

/// The manifests on the node before [`apply`] changes anything.
struct Existing {
    /// The agent's copy of the manifest that it wrote last.
    copy: Option<Manifest>,
    /// The manifest in the static pod directory.
    on_disk: Option<Manifest>,
}

impl Existing {
    /// Whether the manifest with this digest can be written without replacing another pod.
    fn is_current(&self, digest: &str, running: Option<&str>) -> bool {
        // If the file was deleted or damaged, the copy shows what it was.
        let current = self.on_disk.as_ref().or(self.copy.as_ref());
        running == Some(digest) || current.is_some_and(|manifest| manifest.digest == digest)
    }

    fn may_replace(&self, seat: &Seat, replace: Replace) -> bool {
        let is_first = self.copy.is_none();
        // Without this condition, a cancelled rollout would take effect when etcd next exits.
        let is_requested = seat.roll_out.as_ref().is_some_and(|request| !request.cancelled)
            || seat.order.run == RunSpec::Wait;
        match replace {
            Replace::No => is_first,
            Replace::Idle => is_first || is_requested,
            Replace::Yes => true,
        }
    }

    fn with_digest(&self, digest: &str) -> Option<&Manifest> {
        self.copy.iter().chain(&self.on_disk).find(|manifest| manifest.digest == digest)
    }
}

/// Leaves the pod as it is, and restores its manifest from the copy if that describes the same pod.
fn keep_existing(
    args: &AgentArgs,
    cluster: &str,
    seat: &Seat,
    running: Option<&str>,
    existing: &Existing,
) -> Result<bool, Problem> {
    let is_same_pod = |copy: &&Manifest| {
        existing.on_disk.as_ref().is_none_or(|on_disk| on_disk.digest == copy.digest)
            || running == Some(copy.digest.as_str())
    };
    let wrote = match existing.copy.as_ref().filter(is_same_pod) {
        Some(copy) => {
            files::write_if_changed(&path(args, cluster), copy.text.as_bytes(), files::SECRET)?
        }
        None => false,
    };
    if seat.roll_out.is_none() {
        return Err(Problem::new(
            ProblemReason::NotRolledOut,
            "the image, resources, labels or annotations in spec.seat differ from those of the \
             running pod; they are applied once the controller requests a rollout \
             (spec.seat.rollOut)",
        ));
    }
    Ok(wrote)
}

/// Writes the agent's copy and then the manifest. Returns whether the manifest changed.
pub(super) fn write(args: &AgentArgs, cluster: &str, text: &str) -> Result<bool, Problem> {
    let copy = manifest_copy(&args.paths(cluster));
    files::write_if_changed(&copy, text.as_bytes(), files::SECRET)?;
    files::write_if_changed(&path(args, cluster), text.as_bytes(), files::SECRET)
}

fn path(args: &AgentArgs, cluster: &str) -> PathBuf {
    args.static_pods().join(StaticPod::Member.file_name(cluster))
}

/// Fails if another file defines the member's pod too.
pub(crate) fn check_no_copy(args: &AgentArgs, cluster: &str) -> Result<(), Problem> {
    let name = StaticPod::Member.name(cluster);
    static_pods::check_no_copy(&path(args, cluster), Some(&args.namespace), &name)
}

/// The manifest in the static pod directory, if an agent wrote it.
pub(crate) fn on_disk(args: &AgentArgs, cluster: &str) -> Result<Option<Manifest>, Problem> {
    read_from(&path(args, cluster))
}

/// The manifest's inputs, and whether its pod is the one that runs. `running` is as in [`apply`].
pub(crate) fn status(
    args: &AgentArgs,
    cluster: &str,
    running: Option<&str>,
) -> Result<Option<PodStatus>, Problem> {
    // A manifest that was deleted by hand is about to be restored from the copy.
    let (manifest, removed) = match on_disk(args, cluster)? {
        Some(manifest) => (Some(manifest), false),
        None => (saved_copy(args, cluster)?, true),
    };
    Ok(manifest.map(|manifest| PodStatus {
        removed,
        runs: if manifest.passes_digest {
            running.map(|digest| digest == manifest.digest)
        } else {
            Some(true)
        },
        pod: manifest.pod,
        message: String::new(),
        rolled_back: None,
    }))
}

fn saved_copy(args: &AgentArgs, cluster: &str) -> Result<Option<Manifest>, Problem> {
    read_from(&manifest_copy(&args.paths(cluster)))
}

fn read_from(path: &Path) -> Result<Option<Manifest>, Problem> {
    static CACHE: LazyLock<FileCache<Option<Manifest>>> = LazyLock::new(FileCache::default);
    let Some(text) = files::read(path)? else { return Ok(None) };
    CACHE.get_or_parse(path, &text, || Ok(parse(String::from_utf8_lossy(&text).into_owned())))
}

/// Removes the manifest and keeps the copy. Returns whether there was a manifest.
pub(crate) fn remove(args: &AgentArgs, cluster: &str) -> Result<bool, Problem> {
    check_ownership(args, cluster)?;
    files::remove(&path(args, cluster))
}

/// Whether the static pod directory has a manifest that an agent wrote.
pub(crate) fn exists(args: &AgentArgs, cluster: &str) -> bool {
    on_disk(args, cluster).is_ok_and(|found| found.is_some())
}

/// Fails if the manifest's path holds a file that this agent did not write. Its own manifest may be
/// damaged or edited.
pub(crate) fn check_ownership(args: &AgentArgs, cluster: &str) -> Result<(), Problem> {
    let path = path(args, cluster);
    let own_dir = args.node_paths(cluster).dir;
    let found = on_disk(args, cluster)?;
    // That manifest runs a member too. If it were replaced, all nodes would stop their members at
    // about the same time.
    if let Some(dir) =
        found.as_ref().and_then(|found| found.dir.as_ref()).filter(|dir| **dir != own_dir)
    {
        return Err(Problem::node_files(format!(
            "{} starts a member whose files are in {}, not in {}: it belongs to an EtcdCluster \
                 in another namespace, or to another ETCD_OPERATOR_ROOT, and is left untouched; \
                 restore the previous namespace or setting",
            path.display(),
            dir.display(),
            own_dir.display()
        )));
    }
    if !path.exists() || found.is_some() || saved_copy(args, cluster)?.is_some() {
        return Ok(());
    }
    Err(Problem::node_files(format!(
        "{} was not written by this operator and is left untouched; use another name for the \
             EtcdCluster",
        path.display()
    )))
}

/// A random value that is generated once per node and cluster.
fn uid_seed(paths: &Paths) -> Result<String, Problem> {
    let file = agent_dir(paths).join("pod-seed");
    if let Some(seed) = files::read(&file)?.filter(|seed| !seed.is_empty()) {
        return Ok(String::from_utf8_lossy(&seed).into_owned());
    }
    let seed = files::random_hex(16)?;
    files::write(&file, seed.as_bytes(), files::SECRET)?;
    Ok(seed)
}

#[cfg(test)]
mod tests;
