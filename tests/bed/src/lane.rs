//! Several beds on one machine. A bed's names and addresses are fixed, so each runs in a *lane*
//! with its own network, mount and PID namespaces, directory and cgroups. Scenarios mostly wait, so
//! they can run in parallel.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use crate::error::{Error, Result};
use crate::layout::{LANE_VARIABLE, Layout, Options, RUN, command_cgroup, write};
use crate::{binaries, cgroup, images, lock, prereq};

/// A marker file in the machine's [`RUN`] that exists from [`prepare`] until `down`.
const PREPARED: &str = "lanes";

/// The first process of a lane, which also reaps its orphans. A sysfs shows the links of the
/// network namespace that mounted it.
const INIT: &str = r#"
mount -t tmpfs -o mode=755 lane /run
mkdir /run/cgroup
mount --move /sys/fs/cgroup /run/cgroup
mount -t sysfs sysfs /sys
mount --move /run/cgroup /sys/fs/cgroup
ip link set lo up
# Without this, an agent's read of /proc/net/tcp walks the table of the whole machine.
sysctl -qe net.ipv4.tcp_child_ehash_entries=4096
"$@"
exit
"#;

/// Does the setup that is impossible inside a lane: it builds, because a lane cannot reach a
/// registry, and raises the machine-wide sysctls. `down` outside of the lanes terminates them all
/// and restores the sysctls.
pub fn prepare(layout: &Layout) -> Result<()> {
    prereq::check(layout)?;
    let programs = binaries::build(layout, &Options::default())?;
    let _lock = lock::lock_machine()?;
    images::seed(layout, &programs)?;
    prereq::raise_sysctls()?;
    write(&Path::new(RUN).join(PREPARED), "", 0o644)
}

/// Executes `command` in the lane of this number. Its child processes are killed when it exits.
///
/// # Errors
/// Only if it fails; else this process is replaced.
pub fn enter(layout: &Layout, number: u8, command: &[String]) -> Result<()> {
    if !Path::new(RUN).join(PREPARED).exists() {
        return Err(Error::State("the machine is not ready for lanes: bed prepare-lanes".into()));
    }
    let name = format!("lane-{number}");
    let own = command_cgroup(&name);
    cgroup::create(&own)?;
    cgroup::join(&own, std::process::id())?;
    let error = Command::new("unshare")
        .args([
            "--net",
            "--pid",
            "--mount-proc",
            "--fork",
            "--kill-child=SIGKILL",
            "bash",
            "-ec",
            INIT,
            &name,
        ])
        .args(command)
        .env(LANE_VARIABLE, &name)
        .env("BED_DIR", layout.path("lanes").join(&name))
        .exec();
    Err(Error::State(format!("unshare: {error}")))
}
