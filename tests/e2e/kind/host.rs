//! A user's machine with Docker and kind, which `tests/kind/host.sh` creates.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use etcd_operator_bed::{Layout, binaries, cgroup};

pub const NODE_IMAGE: &str = "kind.test/node:stand-in";

/// Machine-wide sysctls that Docker, systemd or Debian's files in a node would set. Those that a
/// kubelet sets are not among them, because the beds of other lanes change them.
const SYSCTLS: [&str; 6] = [
    "fs/file-max",
    "fs/nr_open",
    "fs/protected_regular",
    "kernel/core_pattern",
    "kernel/pid_max",
    "vm/max_map_count",
];

/// The host, which is removed on drop.
pub struct Host {
    pub layout: Layout,
    process: Child,
    machine_before: Vec<String>,
}

/// How a script has ended.
pub struct Outcome {
    pub has_succeeded: bool,
    /// Its stdout and stderr.
    pub output: String,
}

impl Host {
    pub fn start() -> Self {
        let layout = Layout::find(None).unwrap();
        let machine_before = machine_state();
        let mut process = host_script(&layout)
            .arg("run")
            .args(["etcd-operator", "workload"].map(|name| binaries::built(name).unwrap()))
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let first_line = BufReader::new(process.stdout.take().unwrap()).lines().next();
        let host = Self { layout, process, machine_before };
        assert_eq!(first_line.transpose().unwrap().as_deref(), Some("ready"));
        host
    }

    /// Runs a script as the user, in the checkout. The first command that fails ends it.
    pub fn attempt(&self, script: &str) -> Outcome {
        println!("$ {script}");
        let mut shell = host_script(&self.layout)
            .args(["exec", "bash", "-euo", "pipefail", "-c", &format!("exec 2>&1\n{script}")])
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        let mut lines = Vec::new();
        for line in BufReader::new(shell.stdout.take().unwrap()).lines().map(Result::unwrap) {
            println!("{line}");
            lines.push(line);
        }
        Outcome { has_succeeded: shell.wait().unwrap().success(), output: lines.join("\n") }
    }

    /// The output of a script that must succeed.
    pub fn run(&self, script: &str) -> String {
        let outcome = self.attempt(script);
        assert!(outcome.has_succeeded, "failed: {script}");
        outcome.output
    }

    /// Like [`Self::run`], and gets the CPU before the other lanes.
    pub fn run_urgently(&self, script: &str) -> String {
        cgroup::set_lane_weight(cgroup::URGENT).unwrap();
        let output = self.run(script);
        cgroup::set_lane_weight(1).unwrap();
        output
    }

    /// Copies the demo's logs, and those of the remaining clusters, to `target/failed`.
    fn keep_logs(&self) {
        self.attempt(
            "mkdir -p target/failed
            cp target/demo-kind.log /var/log/docker.log target/failed/ || true
            kind get clusters | xargs -I NAME kind export logs --name NAME target/failed/NAME",
        );
        let test = std::thread::current().name().unwrap_or("kind").replace("::", "-");
        let failed = self.layout.checkout.join("target/failed");
        let kept = failed.join(test);
        let logs = self.layout.path("kind/upper/home/user/etcd-operator/target/failed");
        let _ = fs::remove_dir_all(&kept);
        match fs::create_dir_all(failed).and_then(|()| fs::rename(logs, &kept)) {
            Ok(()) => println!("the logs are in {}", kept.display()),
            Err(error) => println!("cannot keep the logs: {error}"),
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let _ = cgroup::set_lane_weight(1);
            self.keep_logs();
        }
        // Waiting closes the script's input, at which it removes the host.
        let removal = self.process.wait();
        if !std::thread::panicking() {
            assert!(removal.unwrap().success(), "the host was not removed");
            assert_eq!(machine_state(), self.machine_before);
        }
    }
}

fn host_script(layout: &Layout) -> Command {
    let mut command = Command::new(layout.checkout.join("tests/kind/host.sh"));
    command.stdout(Stdio::piped());
    command
}

/// The sysctls, mounts and cgroups that a Docker engine or a node could leave changed.
fn machine_state() -> Vec<String> {
    let mut state = vec![fs::read_to_string("/proc/self/mounts").unwrap()];
    for name in SYSCTLS {
        let value = fs::read_to_string(format!("/proc/sys/{name}")).unwrap_or_default();
        state.push(format!("{name}={value}"));
    }
    let hierarchies = cgroup::hierarchies().unwrap().into_iter().map(|hierarchy| hierarchy.mount);
    // A machine with cgroup v1 may have this v2 hierarchy too, which the bed does not use.
    for mount in hierarchies.chain(["/sys/fs/cgroup/unified".into()]) {
        let groups = ["docker", "kubelet.slice"].map(|name| mount.join(name));
        let existing = groups.iter().filter(|group| group.exists());
        state.extend(existing.map(|group| group.display().to_string()));
    }
    state
}
