//! Boot etcd is a plain process that no kubelet restarts. The installer's program
//! (`boot-command.sh`) stops it.

use std::fmt::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::support::{Fixture, assert_clean, light_load, text_of};
use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::layout::Node;
use serde_json::Value;

/// Boot etcd's directory on its node.
const BOOT_DIR: &str = "/var/lib/boot-etcd-process";
/// The timeout for a kubelet to remove a pod, etcd to start, or the API to come back.
const LIMIT: Duration = Duration::from_secs(180);
/// Longer than the watchdog waits before it restarts boot etcd.
const WATCHDOG: Duration = Duration::from_secs(15);

/// A fixture whose boot etcd is a plain process instead of a pod.
struct PlainBoot {
    fixture: Fixture,
    node: Node,
}

impl PlainBoot {
    fn new() -> Self {
        let fixture = Fixture::relayed(3);
        let node = fixture.bed.options().boot().unwrap();
        let plain = Self { fixture, node };
        let layout = &plain.fixture.bed.layout;
        let manifest = layout.disk(&plain.node, "etc/kubernetes/manifests/boot-etcd.yaml");
        let pod: Value = serde_json::from_slice(&std::fs::read(&manifest).unwrap()).unwrap();
        let dir = layout.disk(&plain.node, BOOT_DIR.trim_start_matches('/'));
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(dir.join("run"), run_file(&pod["spec"]["containers"][0]["command"]))
            .unwrap();
        std::fs::rename(&manifest, layout.path("boot-etcd.yaml")).unwrap();
        plain.fixture.until("boot's pod is gone", LIMIT, || plain.processes().is_empty());
        plain.call("start");
        plain.fixture.bed.wait_api().unwrap();
        plain.fixture.wait_for_operator();
        assert_eq!(plain.processes().len(), 1);
        plain
    }

    /// The PIDs of boot etcd.
    fn processes(&self) -> Vec<i32> {
        faults::find(&self.node, Process::BootEtcd).unwrap()
    }

    fn script(&self) -> PathBuf {
        self.fixture.bed.layout.checkout.join("tests/e2e/boot-command.sh")
    }

    /// Tells the script where boot etcd runs.
    fn environment(&self, command: &mut Command) {
        let on = format!(
            "{} exec {} --",
            self.fixture.bed.layout.path("bin/bed").display(),
            self.node.name
        );
        command.env("BOOT_ON", on).env("BOOT_DIR", BOOT_DIR);
    }

    /// Calls the script as the pivot command does.
    fn call(&self, verb: &str) {
        let mut command = Command::new(self.script());
        self.environment(&mut command);
        let status = command.arg(verb).status().unwrap();
        assert!(status.success(), "boot-command.sh {verb}: {status}");
    }

    fn pivot_command(&self, size: u32, program: &Path) -> Command {
        let mut command = self.fixture.pivot_command(size);
        self.environment(&mut command);
        command.arg("--boot-command").arg(program);
        command
    }

    fn pivot(&self, size: u32) {
        let status = self.pivot_command(size, &self.script()).status().unwrap();
        assert!(status.success(), "the pivot exited with {status}; {}", self.fixture.explain());
    }

    /// Asserts that boot etcd is recorded as gone, and that neither the watchdog nor an explicit
    /// start brings it back.
    fn assert_stays_stopped(&self) {
        let answer = self.fixture.cluster()["metadata"]["annotations"][
            "etcd.database.coreos.com/boot-command"
        ].clone();
        assert!(answer.as_str().unwrap_or_default().ends_with("/Gone"), "{answer}");
        self.call("start");
        std::thread::sleep(WATCHDOG);
        assert_eq!(self.processes(), [0; 0], "boot was started again");
    }
}

/// A shell script that execs the pod's command.
fn run_file(command: &Value) -> String {
    let words = command.as_array().unwrap().iter().map(|word| word.as_str().unwrap());
    words.fold("exec".to_owned(), |mut line, word| {
        assert!(!word.contains('\''), "{word}");
        write!(line, " '{word}'").unwrap();
        line
    })
}

#[test]
#[ignore = "needs a test bed; soak; light load"]
fn a_plain_boot_and_one_member_beside_it() {
    let boot = PlainBoot::new();
    assert_clean(&boot.fixture.under_witness(Some(1), light_load, || boot.pivot(1)));
    assert_eq!(boot.fixture.members(), ["cp1-1"]);
    boot.assert_stays_stopped();
    // A second run reports that the pivot is complete and does not call the program.
    boot.pivot(1);
}

#[test]
#[ignore = "needs a test bed; soak; light load"]
fn the_pivot_command_dies_right_after_it_signalled_boot() {
    let boot = PlainBoot::new();
    let fixture = &boot.fixture;

    // The program must be executable. Without a program, a boot etcd that is not a pod blocks the
    // pivot before any change.
    let output = boot.pivot_command(3, Path::new("/no/such/program")).output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{}", text_of(&output));
    assert!(text_of(&output).contains("--boot-command /no/such/program"), "{}", text_of(&output));
    assert!(
        fixture
            .bed
            .kubectl(&["get", "etcd", "-n", "kube-system", "-o", "name"])
            .unwrap()
            .trim()
            .is_empty()
    );
    let output = fixture.pivot_command(3).output().unwrap();
    assert_eq!(output.status.code(), Some(3), "{}", text_of(&output));
    assert!(
        text_of(&output).contains("BootProcessNotFound")
            && text_of(&output).contains("--boot-command"),
        "{}",
        text_of(&output)
    );

    let dir = tempfile::tempdir().unwrap();
    let wrapper = dir.path().join("deadly.sh");
    let (script, done) = (boot.script(), dir.path().join("done"));
    // This wrapper kills its caller once, right after boot etcd was signalled.
    let text = format!(
        "#!/bin/sh\nset -e\n'{}' \"$1\"\nif [ \"$1\" = drain ] && [ ! -e '{done}' ]; then : \
         >'{done}'; kill -KILL $PPID; fi\n",
        script.display(),
        done = done.display()
    );
    std::fs::write(&wrapper, text).unwrap();
    std::fs::set_permissions(&wrapper, std::fs::Permissions::from_mode(0o755)).unwrap();
    let verdict = fixture.under_witness(Some(3), light_load, || {
        let status = boot.pivot_command(3, &wrapper).status().unwrap();
        assert_eq!(status.signal(), Some(9), "{status}; {}", fixture.explain());
        boot.pivot(3);
    });
    assert_clean(&verdict);
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
    boot.assert_stays_stopped();
}
