//! Write load that bypasses the API server.

use std::io::read_to_string;
use std::process::{Command, Stdio};

use etcd_operator_bed::binaries;

use super::{Fixture, KillOnDrop};

/// A stream of small writes directly to one member. A tenth of this rate through an API server and
/// its watchers would take a whole core.
pub struct Load(KillOnDrop);

impl Load {
    /// Starts writing at `rate` writes per second.
    #[must_use]
    pub fn start(fixture: &Fixture, endpoint: &str, rate: u32) -> Self {
        let layout = &fixture.bed.layout;
        let mut load = Command::new(binaries::tool(layout, &["load"]).unwrap().join("load"));
        load.args(["-endpoint", endpoint, "-rate", &rate.to_string()]);
        for name in ["ca", "cert", "key"] {
            let path = fixture.description()["etcdClient"][name].as_str().unwrap().to_owned();
            load.arg(format!("-{name}")).arg(layout.path("").join(path));
        }
        Self(KillOnDrop(load.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()))
    }

    /// Stops the load and returns the numbers of successful and of failed writes.
    #[must_use]
    pub fn stop(mut self) -> (u64, u64) {
        let KillOnDrop(process) = &mut self.0;
        drop(process.stdin.take());
        let counts = read_to_string(process.stdout.take().unwrap()).unwrap();
        let (written, failed) = counts.trim().split_once(' ').expect("the load has printed counts");
        (written.parse().unwrap(), failed.parse().unwrap())
    }
}
