//! The ways in which other installers run etcd: inside another program, in a container, from a
//! configuration file, and as another user than root.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use serde_json::json;

use super::harness::{Cluster, Machine as _, Member, Network, doctor};
use crate::keeper::common::{port, wait_for};

const NOBODY: u32 = 65534;

/// Moves the member's flags into a configuration file. Returns the file and its text.
fn configure_by_file(member: &mut Member, path: &str) -> (PathBuf, String) {
    let line = |flag: &String| flag[2..].replacen('=', ": ", 1) + "\n";
    let text: String = member.flags.iter().map(line).collect();
    let file = member.write(path, &text);
    member.flags = vec![format!("--config-file={}", file.display())];
    (file, text)
}

/// Lets the member run as a user who owns nothing, and who may not reach the directory of the tools.
fn run_as_nobody(member: &mut Member) {
    fs::set_permissions(member.root.parent().unwrap(), fs::Permissions::from_mode(0o755)).unwrap();
    let script = format!(
        "exec setpriv --reuid={NOBODY} --regid={NOBODY} --clear-groups /proc/self/fd/3 \"$@\" 3<\"$0\""
    );
    member.prefix = vec!["sh".into(), "-c".into(), script];
}

#[test]
#[ignore = "needs etcd; long"]
fn an_etcd_inside_another_program_is_found_and_its_old_peer_url_passes_nowhere() {
    let mut cluster = Cluster::new(1, "http", &[]);
    let member = &mut cluster.members[0];
    let k3s = member.root.join("k3s-server");
    symlink(&member.program, &k3s).unwrap();
    member.program = k3s;
    // As with k3s, only the file in the data directory has the settings.
    let (file, text) = configure_by_file(member, "temporary.yml");
    member.write("data/config", &text);
    member.start();
    let old_url = format!("--peer-urls=http://127.0.0.1:{}", port());
    member.etcdctl(&["member", "update", &format!("{:x}", member.id()), &old_url]);
    member.doctor(&["--endpoints", &member.url]).has(&["WrongPeerUrl"]);
    fs::remove_file(file).unwrap();

    let from_elsewhere = doctor(&member.root.join("elsewhere"), &[], &member.etcdctl_variables());
    assert_eq!(from_elsewhere.outcome("Network"), "NotChecked");
    member.doctor(&[]).has(&["WrongPeerUrl"]);
    let fixed = member.doctor(&["--fix", "--yes"]);
    fixed.has(&[]).says(&[&format!("m0 responds at {}", member.peer)]);
    assert_eq!(fixed.outcome("Network"), "Passed");
}

/// A process with this name and flag, which ends when the result is dropped.
fn idle_process(network: &Network, name: &str, flag: &str) -> Child {
    let mut command = Command::new(&network.prefix[0]);
    let script = format!("exec -a {name} bash -s -- {flag}");
    command.args(&network.prefix[1..]).args(["bash", "-c", &script]).stdin(Stdio::piped());
    let process = command.spawn().unwrap();
    let command_line = || fs::read_to_string(format!("/proc/{}/cmdline", process.id())).unwrap();
    wait_for(name, command_line, || command_line().starts_with(name).then_some(()));
    process
}

#[test]
#[ignore = "needs etcd, ip and root"]
fn a_node_that_is_a_container_is_not_taken_for_the_machine() {
    let network = Network::new();
    let mut cluster = Cluster::new(1, "http", &[]);
    cluster.members[0].prefix.clone_from(&network.prefix);
    cluster.start_all();
    let member = &cluster.members[0];
    let flag = format!("--etcd-servers={}", member.url);
    let processes = ["kubelet", "kube-apiserver"].map(|name| idle_process(&network, name, &flag));
    processes.iter().for_each(|process| member.show_process(process.id()));
    symlink(format!("/proc/{}", std::process::id()), member.root.join("proc/1")).unwrap();

    let report = member.doctor(&[]);
    report.is_unknown("Quorum").says(&["a node that is a container", "docker exec"]);
}

#[test]
#[ignore = "needs etcd and root"]
fn a_stopped_container_is_named_with_the_error_in_its_log() {
    let mut cluster = Cluster::new(1, "http", &[]);
    let member = &mut cluster.members[0];
    run_as_nobody(member);
    let output = member.fail_to_start();
    member.doctor(&[]).is_unknown("Quorum").says(&["docker ps -a", "docker logs"]);

    let log =
        Vec::from_iter(output.split_inclusive('\n').map(|line| json!({"log": line}).to_string()));
    for (id, program, day) in [("store", "/usr/local/bin/etcd", 1), ("tool", "etcdctl", 2)] {
        let finished = format!("2026-01-0{day}T00:00:00Z");
        let state = json!({"Running": false, "ExitCode": 1, "FinishedAt": finished});
        let record = json!({"ID": id, "Name": format!("/{id}"), "Path": program, "State": state});
        let dir = format!("var/lib/docker/containers/{id}");
        member.write(&format!("{dir}/config.v2.json"), &record.to_string());
        member.write(&format!("{dir}/{id}-json.log"), &log.join("\n"));
    }
    member.doctor(&[]).has(&["NotRunning"]).says(&["permission denied", "docker logs store"]);
}

#[test]
#[ignore = "needs etcd, ip and root; long"]
fn a_configuration_file_is_valid_exactly_if_etcd_starts_with_it() {
    // Without the file's settings `doctor` tries etcd's default port, which is free in this network.
    let network = Network::new();
    let mut cluster = Cluster::new(1, "http", &[]);
    let member = &mut cluster.members[0];
    member.prefix.clone_from(&network.prefix);
    let (file, valid) = configure_by_file(member, "etcd.yml");
    member.write_unit();

    for text in
        [format!("{valid}---\n"), format!("\u{feff}name: replaced\n{}", valid.replace(": ", ":\t"))]
    {
        member.stop();
        fs::write(&file, text).unwrap();
        member.start();
        member.etcdctl(&["get", "any"]);
        member.doctor(&[]).has(&[]);
    }

    let invalid = [
        format!("{valid}client-transport-security:\n\tauto-tls: false\n"),
        format!("{valid}\tlog-level: info\n"),
        format!("\t{valid}"),
        format!("{valid}\t\nlog-level: info\n"),
        "ETCD_NAME=m0\n".to_owned(),
    ];
    fs::write(&file, &invalid[0]).unwrap();
    member.doctor(&[]).has(&["InvalidConfiguration"]).says(&["its next start fails", "at line"]);
    member.stop();
    for text in invalid {
        println!("{text:?}");
        fs::write(&file, text).unwrap();
        member.fail_to_start();
        member.doctor(&[]).has(&["NotRunning"]).says(&["etcd.yml is not valid"]);
    }
    fs::remove_file(file).unwrap();
    member.doctor(&[]).has(&["NotRunning"]).says(&["etcd.yml does not exist"]);
}

#[test]
#[ignore = "needs etcd and root"]
fn a_database_that_root_owns_is_named_from_the_log_and_from_the_pod() {
    let mut cluster = Cluster::start(1, &[]);
    let member = &mut cluster.members[0];
    member.stop();
    member.shell(&format!("chown -R {NOBODY} {}/data", member.root.display()));
    chown(member.root.join("data/member/snap/db"), Some(0), None).unwrap();
    run_as_nobody(member);
    let output = member.fail_to_start();
    let log =
        Vec::from_iter(output.lines().map(|line| format!("2026-01-01T00:00:00Z stderr F {line}")));
    member.write("var/log/pods/kube-system_etcd-cp1_1234/etcd/0.log", &log.join("\n"));

    let root = member.root.to_str().unwrap();
    let flags = Vec::from_iter(member.flags.iter().map(|flag| flag.replace(root, "")));
    let container = json!({"name": "etcd", "command": ["etcd"], "args": flags});
    let mut pod = json!({"spec": {"containers": [container]}});
    let manifest = "var/lib/rancher/rke2/agent/pod-manifests/etcd.yaml";
    member.write(manifest, &pod.to_string());
    member.doctor(&[]).has(&["NotRunning"]).says(&["snap/db: permission denied", "give that file"]);

    pod["spec"]["securityContext"] = json!({"runAsUser": NOBODY});
    member.write(manifest, &pod.to_string());
    member.doctor(&[]).has(&["NotRunning"]).says(&[&format!("chown -R {NOBODY} /data")]);
}

#[test]
#[ignore = "needs etcd"]
fn a_stopped_k3s_or_rke2_is_found_and_its_unit_is_named() {
    let mut cluster = Cluster::start(1, &[]);
    let member = &mut cluster.members[0];
    member.stop();
    let config = format!("data-dir: /data\nlisten-client-urls: {}\n", member.url);
    for (name, unit) in [("k3s", "k3s"), ("rke2", "rke2-server")] {
        let file = member.write(&format!("var/lib/rancher/{name}/server/db/etcd/config"), &config);
        member.doctor(&[]).has(&["NotRunning"]).says(&[&format!("`systemctl start {unit}`")]);
        fs::remove_file(file).unwrap();
    }
}
