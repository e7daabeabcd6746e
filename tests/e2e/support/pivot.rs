//! Runs the pivot, with the operator's command or with the manual script.

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::{Fixture, KillOnDrop};

impl Fixture {
    fn program(&self, name: &str) -> PathBuf {
        self.bed.layout.path("bin").join(name)
    }

    /// The `etcd-operator pivot` command, to which a caller can add arguments.
    #[must_use]
    pub fn pivot_command(&self, size: u32) -> Command {
        let mut command = Command::new(self.program("etcd-operator"));
        command.arg("pivot").arg("--kubeconfig").arg(self.bed.layout.kubeconfig());
        command
            .arg("--boot-endpoint")
            .arg(self.boot_endpoint())
            .arg("--size")
            .arg(size.to_string());
        // The default differs between the releases, and the older Kubernetes versions have etcd 3.5.
        command.args(["--etcd-version", self.bed.options().etcd_version()]);
        command
    }

    /// Starts the pivot. It is killed when the returned value is dropped.
    #[must_use]
    pub fn start_pivot(&self, size: u32) -> KillOnDrop {
        KillOnDrop(self.pivot_command(size).spawn().unwrap())
    }

    /// Waits for a started pivot to exit successfully.
    pub fn await_pivot(&self, mut pivot: KillOnDrop) {
        let status = pivot.0.wait().unwrap();
        assert!(status.success(), "the pivot exited with {status}; {}", self.explain());
    }

    /// Runs the pivot to completion and prints its output.
    pub fn pivot(&self, size: u32) {
        let mut pivot =
            KillOnDrop(self.pivot_command(size).stdout(Stdio::piped()).spawn().unwrap());
        for line in BufReader::new(pivot.0.stdout.take().unwrap()).lines().map(Result::unwrap) {
            println!("{line}");
            assert!(
                !line.contains("removed while it is running"),
                "boot etcd is a static pod, so its node's agent must stop it"
            );
        }
        self.await_pivot(pivot);
    }

    /// Boot etcd's client endpoint.
    #[must_use]
    pub fn boot_endpoint(&self) -> String {
        self.description()["boot"]["clientEndpoint"].as_str().unwrap().to_owned()
    }

    /// An EtcdCluster as an installer would create it.
    #[must_use]
    pub fn etcd_cluster(&self, size: u32) -> Value {
        json!({"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdCluster",
        "metadata": {"name": "kube-etcd", "namespace": "kube-system"},
        "spec": {
            "size": size,
            "selfHosted": {"bootMemberClientEndpoint": self.boot_endpoint()},
        }})
    }

    /// Pivots with `by-hand.sh`, with these additional environment variables.
    pub fn by_hand(&self, size: u32, settings: &[(&str, &str)]) {
        self.run_by_hand(&[], &[&[("SIZE", size.to_string().as_str())], settings].concat());
    }

    /// Runs another subcommand of `by-hand.sh`: `scale N` or `replace NODE`.
    pub fn run_by_hand(&self, verb: &[&str], settings: &[(&str, &str)]) {
        let mut command = Command::new(self.bed.layout.checkout.join("tests/bench/by-hand.sh"));
        let status = command
            .arg(self.bed.layout.path("bed.json"))
            .args(verb)
            .envs(settings.iter().copied())
            .status()
            .unwrap();
        assert!(status.success(), "by-hand.sh: {status}");
    }
}
