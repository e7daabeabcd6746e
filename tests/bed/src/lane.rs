//! Several beds on one machine. Names and addresses of a bed are fixed, so each has a *lane*: network, mount and PID namespaces, a folder and
//! cgroups of its own. Scenarios wait for most of their time, and can do that side by side.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use crate::error::{Error, Result};
use crate::layout::{Layout, Options, RUN, write};
use crate::{binaries, cgroup, images, prereq, state};

/// Names the lane to all that runs in it.
const VARIABLE: &str = "BED_LANE";
/// In [`RUN`] of the machine, from [`prepare`] to `down`.
const PREPARED: &str = "lanes";

/// The first process of a lane, which also reaps its orphans. A sysfs shows the links of the network namespace that mounted it.
const INIT: &str = r#"
mount -t tmpfs -o mode=755 lane /run
mkdir /run/cgroup
mount --move /sys/fs/cgroup /run/cgroup
mount -t sysfs sysfs /sys
mount --move /run/cgroup /sys/fs/cgroup
ip link set lo up
# Else each look of an agent at /proc/net/tcp walks through the table of the whole machine.
sysctl -qe net.ipv4.tcp_child_ehash_entries=4096
"$@"
exit
"#;

/// The name of the lane that this process is in.
pub(crate) fn own() -> Option<String> {
    std::env::var(VARIABLE).ok()
}

/// The cgroup of a lane's command. It is beside the cgroup of the lane's bed, where `down` in the lane kills everything.
pub(crate) fn command_cgroup(lane: &str) -> String {
    format!("{lane}-command")
}

/// Does what no lane can do: builds, as a lane has no way to a registry, and raises the sysctls that all share. `down` outside of the lanes
/// ends them all, and puts those back.
///
/// # Errors
/// The step that failed.
pub fn prepare(layout: &Layout) -> Result<()> {
    prereq::check(layout)?;
    let programs = binaries::build(layout, &Options::default())?;
    let _lock = state::lock()?;
    images::seed(layout, &programs)?;
    prereq::raise_sysctls()?;
    write(&Path::new(RUN).join(PREPARED), "", 0o644)
}

/// Becomes `command` in the lane of this number. All that it starts there ends with it.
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
        .env(VARIABLE, &name)
        .env("BED_DIR", layout.path("lanes").join(&name))
        .exec();
    Err(Error::State(format!("unshare: {error}")))
}
