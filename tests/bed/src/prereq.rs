//! What the bed needs from the machine; missing Debian packages are installed.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::cmd::{progress, succeeds};
use crate::error::{At, Error, Result};
use crate::layout::Layout;

/// Where the pod network's plug-ins may be.
const CNI: [&str; 2] = ["/usr/lib/cni", "/opt/cni/bin"];
/// Modules that the bed uses, where the kernel has modules at all.
const MODULES: [&str; 9] = [
    "overlay",
    "br_netfilter",
    "veth",
    "nf_conntrack",
    "nft_compat",
    "xt_statistic",
    "xt_comment",
    "xt_conntrack",
    "sch_tbf",
];

/// The folder of the CNI plug-ins.
#[must_use]
pub fn cni_dir() -> Option<&'static str> {
    CNI.into_iter().find(|dir| {
        Path::new(dir).join("bridge").is_file() && Path::new(dir).join("host-local").is_file()
    })
}

/// Checks for root, which the bed needs to create namespaces and mounts.
pub fn root() -> Result<()> {
    if rustix::process::geteuid().is_root() {
        return Ok(());
    }
    Err(Error::Missing(
        "  root: the bed makes namespaces, mounts, cgroups and a bridge; run it with sudo".into(),
    ))
}

/// Checks everything before anything is changed, installs missing Debian packages, and lists all
/// that is still missing.
///
/// # Errors
/// [`Error::Missing`] with one line per thing.
pub fn check(layout: &Layout) -> Result<()> {
    root()?;
    // `prepare-lanes` has checked the machine.
    if crate::layout::current_lane().is_some() {
        return Ok(());
    }
    for module in MODULES {
        // A failure is ignored: the module may be built in. A missing feature shows below or on
        // first use.
        if Path::new("/proc/modules").exists() {
            succeeds(&["modprobe", "-q", module]);
        }
    }
    // A script, because the demo and the tests ask the same before anything is built.
    let script = layout.checkout.join("tests/machine.sh");
    let output = Command::new(&script).arg("bed").stderr(Stdio::inherit()).output().at(&script)?;
    if output.status.success() {
        return Ok(());
    }
    let problems: Vec<String> =
        String::from_utf8_lossy(&output.stdout).lines().map(|line| format!("  {line}")).collect();
    Err(Error::Missing(problems.join("\n")))
}

/// Machine-wide sysctls that the bed or a kubelet changes. `down` restores them.
const SYSCTLS: [&str; 8] = [
    "fs/inotify/max_user_instances",
    "fs/inotify/max_user_watches",
    "vm/overcommit_memory",
    "vm/panic_on_oom",
    "kernel/panic",
    "kernel/panic_on_oops",
    "kernel/keys/root_maxkeys",
    "kernel/keys/root_maxbytes",
];

/// Saves the machine's sysctls in the run directory and raises inotify's limits: 128 instances are
/// too few for several kubelets and containerds.
pub fn raise_sysctls() -> Result<()> {
    // A lane's `down` would restore them while other lanes are still running.
    if crate::layout::current_lane().is_some() {
        return Ok(());
    }
    let saved: std::collections::BTreeMap<_, _> = SYSCTLS
        .iter()
        .filter_map(|name| {
            Some((*name, std::fs::read_to_string(Path::new("/proc/sys").join(name)).ok()?))
        })
        .collect();
    let file = Path::new(crate::layout::RUN).join("sysctls.json");
    if !file.exists() {
        let text = serde_json::to_string(&saved)
            .map_err(|source| Error::Json { what: file.display().to_string(), source })?;
        crate::layout::write(&file, text, 0o644)?;
    }
    for (name, wanted) in
        [("fs/inotify/max_user_instances", 8_192_u64), ("fs/inotify/max_user_watches", 1 << 20)]
    {
        let now = saved.get(name).and_then(|v| v.trim().parse::<u64>().ok()).unwrap_or(0);
        if now < wanted {
            let path = Path::new("/proc/sys").join(name);
            std::fs::write(&path, wanted.to_string()).at(&path)?;
        }
    }
    Ok(())
}

/// Restores the sysctls that `up` saved.
pub fn restore_sysctls() {
    let file = Path::new(crate::layout::RUN).join("sysctls.json");
    let text = std::fs::read_to_string(&file).unwrap_or_default();
    let saved: std::collections::BTreeMap<String, String> =
        serde_json::from_str(&text).unwrap_or_default();
    for (name, value) in saved {
        let path = Path::new("/proc/sys").join(&name);
        let changed = std::fs::read_to_string(&path).is_ok_and(|now| now != value);
        if changed && let Err(e) = std::fs::write(&path, value.trim()) {
            progress(format!("could not put {} back: {e}", path.display()));
        }
    }
}
