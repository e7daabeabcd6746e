//! The directories of the node behind the agent's mounts.

use std::path::Path;

/// The path, within its file system, of the directory that is mounted at `mount_point`. A mount
/// follows its directory, so the path changes when somebody renames that directory or a parent.
pub(crate) fn source(proc: &Path, mount_point: &str) -> Option<String> {
    let table = std::fs::read_to_string(proc.join("self/mountinfo")).ok()?;
    table.lines().rev().find_map(|line| match Vec::from_iter(line.split(' '))[..] {
        [_id, _parent, _device, source, target, ..] if target == mount_point => Some(source.into()),
        _ => None,
    })
}
