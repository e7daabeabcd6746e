//! Removal of a bed from the machine.

use std::fs;
use std::path::Path;

use crate::cmd::run;
use crate::error::{At, Error, Result};
use crate::layout::{Layout, RUN};
use crate::{cgroup, lock, network, prereq, state};

/// Removes the bed, whatever its state: processes, cgroups, network, disks and sysctls. Built
/// programs, images and frozen copies are kept.
pub fn down(layout: &Layout) -> Result<()> {
    prereq::root()?;
    let lock = lock::lock_machine()?;
    // Any checkout may remove the leftovers of a crash, but a complete bed may be in use.
    if let Some(dir) = state::complete().filter(|dir| *dir != layout.dir) {
        return Err(Error::State(format!(
            "the bed that is up belongs to {}: take it away from there",
            dir.display()
        )));
    }
    remove(layout, lock)
}

/// Like [`down`], for a caller that already holds the lock.
pub(crate) fn remove(layout: &Layout, lock: lock::Lock) -> Result<()> {
    let other = state::claimed().filter(|dir| *dir != layout.dir);
    clean_machine()?;
    remove_files(&layout.dir)?;
    if let Some(other) = other {
        remove_files(&other)?;
    }
    let run = Path::new(RUN);
    fs::remove_dir_all(run).at(run)?;
    drop(lock);
    Ok(())
}

/// Kills the bed's processes and removes its state outside of the bed's directory.
pub(crate) fn clean_machine() -> Result<()> {
    cgroup::destroy(None)?;
    network::remove_all();
    prereq::restore_sysctls();
    // Nodes mount in their own namespaces. If a mount leaks to the host, the files under it must
    // not be deleted.
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let own: Vec<_> = mounts
        .lines()
        .filter_map(|l| l.split(' ').nth(1))
        .filter(|m| m.starts_with(&format!("{RUN}/")))
        .collect();
    for mount in own.iter().rev() {
        run(&["umount", "--lazy", mount])?;
    }
    for entry in fs::read_dir(RUN).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.file_name().is_some_and(|n| n == "lock") {
            continue;
        }
        let removed =
            if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.at(&path)?;
    }
    Ok(())
}

/// Removes only the files that the bed created in its directory.
pub(crate) fn remove_files(dir: &Path) -> Result<()> {
    for name in ["nodes", "pki", "kubectl-cache", "shared", "overlay", "lanes"] {
        let path = dir.join(name);
        if path.exists() {
            fs::remove_dir_all(&path).at(&path)?;
        }
    }
    for name in
        ["admin.kubeconfig", "bed.json", "state.json", "haproxy.log", "images/loaded.sha256"]
    {
        let path = dir.join(name);
        if path.exists() {
            fs::remove_file(&path).at(&path)?;
        }
    }
    Ok(())
}
