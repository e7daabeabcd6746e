//! Causes that lie outside of etcd: another etcd, a file system, the API server and the kubelet.
//!
//! etcd and the file systems are real. The kubelet and the API server are idle processes.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};

use etcd_operator_bed::small_disk::SmallDisk;
use serde_json::json;

use super::harness::{Cluster, Machine as _, Member, Network};
use super::kubeadm_node::{MANIFESTS, Process};
use crate::keeper::common::wait_for;

/// Lets `doctor` see the machine's first process, and through it the machine's mounts.
fn show_init(member: &Member) {
    symlink(format!("/proc/{}", std::process::id()), member.root.join("proc/1")).unwrap();
}

/// Starts a process in the member's network that has this command line and host name.
fn idle(member: &Member, program: &str, flags: &str, host_name: &str) -> Process {
    let script = format!("hostname {host_name} && exec -a {program} bash -s -- {flags}");
    let mut command = Command::new("unshare");
    command.arg("--uts").args(&member.prefix).args(["bash", "-c", &script]);
    let child = command.stdin(Stdio::piped()).spawn().unwrap();
    let words = || fs::read_to_string(format!("/proc/{}/cmdline", child.id())).unwrap();
    wait_for(program, words, || words().starts_with(program).then_some(()));
    member.show_process(child.id());
    Process(child)
}

/// Writes the static pod `boot-PROGRAM`.
fn write_boot_pod(member: &Member, program: &str, flags: &[String]) {
    let container = json!({"name": "main", "command": [format!("/bin/{program}")], "args": flags});
    let pod = json!({
        "metadata": {"name": format!("boot-{program}")},
        "spec": {"hostNetwork": true, "containers": [container]},
    });
    member.write(&format!("{MANIFESTS}/boot-{program}.yaml"), &pod.to_string());
}

fn write_log(member: &Member, pod: &str, output: &str) {
    let lines = output.lines().map(|line| format!("2026-01-01T00:00:00Z stderr F {line}\n"));
    let file = format!("var/log/pods/kube-system_{pod}-cp1_1/main/0.log");
    member.write(&file, &String::from_iter(lines));
}

/// Writes the kubeconfig of the Node cp1 as kubeadm does, and returns the kubelet's flag for it.
fn write_kubeconfig(member: &Member, server: &str) -> String {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, "system:node:cp1");
    params.distinguished_name.push(rcgen::DnType::OrganizationName, "system:nodes");
    let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
    let current = member.root.join("current.pem");
    symlink(member.write("issued.pem", &certificate.pem()), &current).unwrap();
    let config = json!({
        "current-context": "default",
        "contexts": [{"name": "default", "context": {"cluster": "kind", "user": "node"}}],
        "clusters": [{"name": "kind", "cluster": {"server": server}}],
        "users": [{"name": "node", "user": {"client-certificate": current}}],
    });
    format!("--kubeconfig={}", member.write("kubelet.conf", &config.to_string()).display())
}

/// A defragmentation commits the write to the database's file.
fn write_and_commit(member: &Member) {
    member.etcdctl(&["put", "key", "value"]);
    member.etcdctl(&["defrag"]);
}

fn restart_with_data_in(member: &mut Member, dir: &str) {
    member.stop();
    member.flags.push(format!("--data-dir={}", member.root.join(dir).display()));
    member.start();
    member.etcdctl(&["get", "any"]);
}

#[test]
#[ignore = "needs etcd; long"]
fn a_stray_etcd_is_named_and_an_unused_unit_is_no_finding() {
    let mut cluster = Cluster::start(1, &[]);
    let member = &mut cluster.members[0];
    member.write_unit();
    restart_with_data_in(member, "other");
    write_and_commit(member);
    member.doctor(&[]).has(&[]);

    restart_with_data_in(member, "data");
    write_and_commit(member);
    member.doctor(&[]).has(&[]);

    restart_with_data_in(member, "stray");
    let with_tls = format!("--etcd-servers={}", member.url.replace("http", "https"));
    write_boot_pod(member, "kube-apiserver", &[with_tls]);
    let report = member.doctor(&[]);
    let stop = format!("stop process {}", member.pid());
    report.has(&["NotRunning"]).says(&["etcd.service", "m0/data", "m0/stray", &stop]);
    assert_eq!(report.outcome("Quorum"), "NotChecked");
    member.doctor(&["--endpoints", &member.url]).has(&[]);
}

#[test]
#[ignore = "needs etcd and root"]
fn a_file_system_that_takes_no_writes_is_named() {
    let mut cluster = Cluster::new(1, "http", &[]);
    let member = &mut cluster.members[0];
    let mount = |dir: &str| {
        fs::create_dir_all(member.root.join(dir)).unwrap();
        SmallDisk::mount(member.root.join(dir), 400).unwrap()
    };
    let [data, wal, run, logs] = ["lib", "wal", "run", "var/log"].map(mount);
    member.flags.push(format!("--data-dir={}/not/created", data.path().display()));
    member.flags.push(format!("--wal-dir={}", wal.path().display()));
    member.mirror_paths();
    write_boot_pod(member, "etcd", &member.flags);
    let remount = |disk: &SmallDisk, option: &str| {
        member.shell(&format!("mount -o remount,{option} {}", disk.path().display()));
    };

    // Without the machine's processes, the read-only mount may be the command's own.
    remount(&data, "ro");
    assert_eq!(member.doctor(&[]).has(&["NotRunning"]).outcome("Machine"), "NotChecked");
    fs::create_dir(member.root.join("proc")).unwrap();
    show_init(member);
    for (disk, phrase) in [(&data, "created is read-only"), (&wal, "wal is read-only")] {
        remount(disk, "ro");
        member.doctor(&[]).has(&["DiskReadOnly", "NotRunning"]).says(&[phrase]);
        remount(disk, "rw");
    }
    remount(&run, "size=4k");
    remount(&logs, "nr_inodes=1");
    let report = member.doctor(&[]);
    report.has(&["DiskFull", "DiskFull", "NotRunning"]);
    report.says(&["of /run has", "/var/log/pods has no free inode"]);
}

#[test]
#[ignore = "needs etcd and root; long"]
fn a_mount_that_is_read_only_for_the_command_alone_is_no_finding() {
    let mut cluster = Cluster::start(1, &[]);
    let member = &mut cluster.members[0];
    member.write_unit();
    show_init(member);
    let assert_passes = |member: &Member| {
        let root = member.root.display();
        member.shell(&format!(
            "unshare --mount sh -c 'mount -o bind,ro {root} {root} && etcd-operator doctor --root \
             {root} -o json' > {root}/report; cat {root}/report; grep -q 'mounted for writing' {root}/report"
        ));
    };
    assert_passes(member);
    member.stop();
    assert_passes(member);
}

#[test]
#[ignore = "needs etcd and root"]
fn an_expired_kubelet_is_named_but_hides_no_error_of_etcd_while_it_runs() {
    let mut cluster = Cluster::start(1, &[]);
    let member = &mut cluster.members[0];
    member.stop();
    member.flags.push("--experimental-removed-long-ago".into());
    super::node::crash(member);
    show_init(member);
    let mut expired = rcgen::CertificateParams::default();
    expired.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let certificate = expired.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
    member.write("etc/kubernetes/rotated.pem", &certificate.pem());
    let kubeconfig = json!({"users": [{"user": {"client-certificate": "rotated.pem"}}]});
    member.write("etc/kubernetes/kubelet.conf", &kubeconfig.to_string());

    let cause = "the kubelet does not start with an expired certificate";
    member.doctor(&[]).says(&[&format!("{cause}. From before that")]);
    let _kubelet = idle(member, "kubelet", "", "cp1");
    let doubt = format!("That may be old, because {cause}");
    member.doctor(&[]).says(&["on this machine: its log says", &doubt]);
}

#[test]
#[ignore = "needs etcd and root; long"]
fn an_api_server_without_a_process_is_named_with_its_last_error() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let flag = format!("--etcd-servers={}", member.url);
    write_boot_pod(member, "kube-apiserver", std::slice::from_ref(&flag));
    show_init(member);
    let problems = ["ApiServerNotRunning"];
    member.doctor(&[]).has(&problems).says(&["the kubelet does not run"]);

    let _kubelet = idle(member, "kubelet", "", "cp1");
    let error = "open client.key: permission denied";
    for line in [
        format!("F1231 21:39:46.291704      81 instance.go:232] Error creating leases: {error}"),
        json!({"msg": "command failed", "err": error}).to_string(),
    ] {
        let output = format!("Error: earlier\n{line}\nI1231 21:39:47.0 81 run.go:1] stopping");
        write_log(member, "boot-kube-apiserver", &output);
        member.doctor(&[]).has(&problems).says(&[error]);
    }
    let _api_server = idle(member, "kube-apiserver", &flag, "cp1");
    member.doctor(&[]).has(&[]);
}

#[test]
#[ignore = "needs etcd, ip and root; long"]
fn a_lost_address_and_the_kubelets_old_server_are_named() {
    // No packet leaves this network.
    let network = Network::new();
    let mut cluster = Cluster::new(1, "http", &[]);
    cluster.members[0].prefix.clone_from(&network.prefix);
    cluster.start_all();
    let member = &mut cluster.members[0];
    let old = "http://192.0.2.1:2380";
    member.etcdctl(&["member", "update", &format!("{:x}", member.id()), "--peer-urls", old]);
    let flag = write_kubeconfig(member, "https://192.0.2.1:6443");
    let _kubelet = idle(member, "kubelet", &flag, "cp1");
    member.doctor(&[]).has(&["KubeletCannotConnect", "WrongPeerUrl"]).says(&[
        "no longer has the address 192.0.2.1",
        "kubelet.conf has `server: https://192.0.2.1:6443`",
    ]);
}

#[test]
#[ignore = "needs etcd and root; long"]
fn the_kubelets_name_is_compared_with_its_certificate() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let kubeconfig = write_kubeconfig(member, &member.url);
    let report = |host_name: &str, flag: &str| {
        let _kubelet = idle(member, "kubelet", &format!("{kubeconfig} {flag}"), host_name);
        member.doctor(&[])
    };
    let problems = ["KubeletCannotConnect"];
    report("other", "").has(&problems).says(&["host name is other", "for the Node cp1."]);
    report("cp1", "--hostname-override=other").has(&problems).says(&["-override is other"]);
    report("CP1", "").has(&[]);
    report("other", "--hostname-override cp1").has(&[]);
    report("other", "--cloud-provider=external").has(&[]);
}

#[test]
#[ignore = "needs etcd"]
fn a_stopped_static_pod_is_found_under_any_file_name() {
    let mut cluster = Cluster::start(1, &[]);
    let member = &mut cluster.members[0];
    member.stop();
    member.mirror_paths();
    member.flags.push("--removed-long-ago".into());
    write_boot_pod(member, "etcd", &member.flags);
    write_boot_pod(member, "kube-apiserver", &[format!("--etcd-servers={}", member.url)]);
    let output = member.fail_to_start();
    write_log(member, "boot-etcd", &output);
    member.doctor(&[]).has(&["NotRunning"]).says(&["boot-etcd.yaml", "-removed-long-ago"]);

    member.write(&format!("{MANIFESTS}/boot-etcd.yaml"), "command: [etcd, --listen-client-urls");
    member.doctor(&[]).has(&["NotRunning"]).says(&["boot-etcd.yaml: it is not valid YAML"]);
}
