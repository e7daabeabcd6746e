//! The only control-plane node of a kubeadm cluster, whose real etcd serves from a damaged database.
//!
//! The test acts as the kubelet: while it waits for a command, it starts the pods that have a manifest.
//! The API server is an idle process. Its manifest names a port at which etcd serves its own `/readyz`.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use etcd_operator_bed::small_disk::SmallDisk;
use serde_json::json;

use super::damage::{lose_old_records, written};
use super::harness::{Cluster, Machine as _, Member, Report, operator};
use crate::keeper::common::{port, wait_for};

pub const MANIFESTS: &str = "etc/kubernetes/manifests";
pub const STOPPED: &str = "etc/kubernetes/stopped-by-doctor";
pub const PODS: [&str; 4] =
    ["etcd.yaml", "kube-apiserver.yaml", "kube-controller-manager.yaml", "kube-scheduler.yaml"];
pub const AMPLE_MIB: u32 = 1000;
/// A disk of this size holds etcd's two log segments, and little else.
pub const TIGHT_MIB: u32 = 160;

/// Whether a salvage can bring back the records that the database has lost.
#[derive(Clone, Copy, PartialEq)]
pub enum Lost {
    StillInLog,
    ForGood,
}

pub struct KubeadmNode {
    pub disk: SmallDisk,
    /// The keys before the damage.
    pub keys: Vec<(Vec<u8>, i64)>,
    pub kubelet: Option<Process>,
    pub api_server: Process,
    api_flags: Vec<String>,
    cluster: Cluster,
    _init: Process,
}

/// A child that is killed when it is dropped.
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a process on the member's machine that has this command line, and does nothing.
fn idle(member: &Member, name: &str, flags: &[String]) -> Process {
    let mut shell = Command::new("bash");
    shell.arg0(name).args(["-s", "--"]).args(flags).stdin(Stdio::piped());
    let process = shell.spawn().unwrap();
    member.show_process(process.id());
    Process(process)
}

fn write_manifest(member: &Member, name: &str, flags: &[String]) {
    let command = [&[name.to_owned()], flags].concat();
    let annotations = json!({"kubeadm.kubernetes.io/etcd.advertise-client-urls": member.url});
    let pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "namespace": "kube-system", "annotations": annotations},
        "spec": {"containers": [{"name": name, "command": command}]},
    });
    member.write(&format!("{MANIFESTS}/{name}.yaml"), &pod.to_string());
}

/// Restores a snapshot in place, so that the log has none of the earlier writes.
fn start_new_log(member: &mut Member) {
    let root = member.root.display().to_string();
    let peer = member.peer.clone();
    member.etcdctl(&["snapshot", "save", &format!("{root}/saved.db")]);
    member.stop();
    member.shell(&format!(
        "rm -r {root}/data/member && etcdutl snapshot restore {root}/saved.db --data-dir {root}/data \
         --name m0 --initial-cluster m0={peer} --initial-advertise-peer-urls {peer}"
    ));
}

impl KubeadmNode {
    pub fn damaged(lost: Lost) -> Self {
        let mut cluster = Cluster::new(1, "http", &[]);
        let member = &mut cluster.members[0];
        fs::create_dir(member.root.join("data")).unwrap();
        let disk = SmallDisk::mount(member.root.join("data"), AMPLE_MIB).unwrap();
        let api_port = port();
        member.flags.extend([
            format!("--listen-metrics-urls=https://127.0.0.1:{api_port}"),
            format!("--cert-file={}/pki/server.crt", member.root.display()),
            format!("--key-file={}/pki/server.key", member.root.display()),
        ]);
        let api_flags = vec![
            "--advertise-address=127.0.0.1".to_owned(),
            format!("--secure-port={api_port}"),
            format!("--etcd-servers={}", member.url),
        ];
        member.mirror_paths();
        write_manifest(member, "etcd", &member.flags);
        write_manifest(member, "kube-apiserver", &api_flags);
        write_manifest(member, "kube-controller-manager", &[]);
        write_manifest(member, "kube-scheduler", &[]);

        member.start();
        member.etcdctl(&["get", "any"]);
        let keys = written(member);
        if lost == Lost::ForGood {
            start_new_log(member);
        }
        lose_old_records(member);
        member.start();
        member.etcdctl(&["get", "any"]);

        let init = idle(member, "init", &[]);
        symlink(format!("/proc/{}", init.0.id()), member.root.join("proc/1")).unwrap();
        let kubelet = Some(idle(member, "kubelet", &[]));
        let api_server = idle(member, "kube-apiserver", &api_flags);
        Self { disk, keys, kubelet, api_server, api_flags, cluster, _init: init }
    }

    pub fn etcd(&mut self) -> &mut Member {
        &mut self.cluster.members[0]
    }

    pub fn path(&self, path: &str) -> PathBuf {
        self.cluster.members[0].root.join(path)
    }

    /// The names in a directory, in order.
    pub fn list(&self, dir: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(dir)).unwrap();
        let mut names =
            Vec::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
        names.sort();
        names
    }

    pub fn start_kubelet(&mut self) {
        self.kubelet = Some(idle(self.etcd(), "kubelet", &[]));
    }

    /// Runs `doctor --fix --yes` with further flags.
    pub fn fix(&mut self, flags: &[&str]) -> Report {
        let command = self.begin_fix(&[&["--yes"], flags].concat(), "");
        self.finish(command)
    }

    /// Starts `doctor --fix`, and types the first answers. Its input stays open.
    pub fn begin_fix(&self, flags: &[&str], answers: &str) -> Process {
        let mut command = operator();
        command.args(["doctor", "--fix", "-o", "json", "--root"]).arg(self.path("")).args(flags);
        command.stdin(Stdio::piped()).stdout(File::create(self.path("json")).unwrap());
        let child = command.stderr(File::create(self.path("told")).unwrap()).spawn().unwrap();
        child.stdin.as_ref().unwrap().write_all(answers.as_bytes()).unwrap();
        Process(child)
    }

    pub fn until_it_says(&self, command: &mut Process, phrase: &str) {
        let told = || fs::read_to_string(self.path("told")).unwrap();
        wait_for(phrase, told, || {
            (told().contains(phrase) || command.0.try_wait().unwrap().is_some()).then_some(())
        });
        assert!(told().contains(phrase), "{phrase}: {}", told());
    }

    /// Acts as the kubelet until the command has ended.
    pub fn finish(&mut self, mut command: Process) -> Report {
        drop(command.0.stdin.take());
        let file = self.path("told");
        let told = || fs::read_to_string(&file).unwrap();
        let status = wait_for("doctor's exit", told, || {
            // An etcd that a test has stopped is in the kubelet's backoff until the repair moves it.
            if told().contains("Starting") {
                self.start_pods();
            }
            command.0.try_wait().unwrap()
        });
        let output = fs::read_to_string(self.path("json")).unwrap();
        let json = serde_json::from_str(&output).unwrap_or_default();
        Report { code: status.code().unwrap(), json, text: told() + &output }
    }

    fn start_pods(&mut self) {
        let manifests = self.path(MANIFESTS);
        let member = &mut self.cluster.members[0];
        if manifests.join("etcd.yaml").exists() && !member.is_running() {
            member.start();
        }
        let has_exited = self.api_server.0.try_wait().unwrap().is_some();
        if manifests.join("kube-apiserver.yaml").exists() && has_exited {
            self.api_server = idle(member, "kube-apiserver", &self.api_flags);
        }
    }

    /// Asserts that `doctor --fix --yes` refuses, and leaves the processes and the files alone.
    #[track_caller]
    pub fn assert_refuses(&mut self, phrase: &str) {
        let state = |node: &mut Self| {
            (node.etcd().pid(), ["data", "etc/kubernetes", MANIFESTS].map(|dir| node.list(dir)))
        };
        let before = state(self);
        let report = self.fix(&[]);
        assert!(self.etcd().is_running(), "etcd was stopped: {}", report.text);
        assert_eq!(state(self), before, "{}", report.text);
        report.says(&["nothing was stopped"]).fails_with(phrase);
    }
}
