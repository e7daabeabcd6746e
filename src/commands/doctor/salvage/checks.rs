//! The reasons to refuse a salvage that are known before anything is stopped. Nothing here writes.
//!
//! The member must be alone, the pods must be able to stop and to start again, and the data must be
//! renamable. While etcd still serves, the kubelet must run too, and the disk must hold two copies.

use std::os::unix::fs::MetadataExt as _;

use etcd_operator_node::disk;
use etcd_operator_node::files::at;
use etcd_operator_plan::diagnosis::Node;

use super::data::DataDir;
use super::error::Cause;
use crate::local::{CONTROL_PLANE, Machine, STATIC_PODS};
use crate::{api_server, copies, faults};

pub(super) fn before_stop(machine: &Machine, node: &Node, data: &DataDir) -> Result<(), Cause> {
    if node.stored_members != 1 {
        return Err(Cause::NotAlone);
    }
    for pod in CONTROL_PLANE {
        manifest(machine, pod)?;
    }
    if is_member_mounted(data) {
        return Err(Cause::MountPoint(data.shown.clone()));
    }
    if !node.may_serve {
        // etcd is down already, so a failed attempt costs no availability, and the needed space is
        // not estimated. Nor must the kubelet run: it would start etcd on the damaged data.
        return Ok(disk::check_room(&data.path, 0)?);
    }
    kubelet(machine)?;
    // Require room for two files at a time: the rehearsal's copy of the data and the snapshot, and
    // later the snapshot and the new database. None is larger than the database and log together.
    let member = data.member();
    let size = disk::size(&member).map_err(at(&member))?;
    Ok(disk::check_room(&data.path, size.saturating_mul(2))?)
}

fn is_member_mounted(data: &DataDir) -> bool {
    match (data.path.metadata(), data.member().symlink_metadata()) {
        (Ok(parent), Ok(member)) => member.is_dir() && member.dev() != parent.dev(),
        (Err(_), _) | (_, Err(_)) => false,
    }
}

pub(super) fn kubelet(machine: &Machine) -> Result<(), Cause> {
    if machine.processes().has_kubelet() { Ok(()) } else { Err(Cause::NoKubelet) }
}

/// Checks that moving a pod's manifest stops it, and that moving it back starts it. A running pod
/// survives a broken manifest and the loss of its certificates.
fn manifest(machine: &Machine, pod: &str) -> Result<(), Cause> {
    let name = format!("{pod}.yaml");
    let file = machine.path(STATIC_PODS).join(&name);
    let others = copies::of_manifest(&file, "kube-system", pod);
    if let Some(copy) = others.first().and_then(|copy| copy.file_name()) {
        return Err(Cause::Copy(format!("{STATIC_PODS}/{}", copy.display())));
    }
    let program = machine.static_pod(&name).map_err(|why| Cause::Manifest(why.to_string()))?;
    let Some(program) = program else { return Ok(()) };
    let flags = faults::FILES.into_iter().chain(api_server::TLS_FLAGS);
    match flags.filter_map(|flag| program.file(flag)).find(|file| !file.path.exists()) {
        Some(missing) => Err(Cause::MissingFile(missing.shown)),
        None => Ok(()),
    }
}
