//! The findings about a machine, and why its etcd does not start.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::FileExt as _;

use etcd_operator_bed::small_disk::SmallDisk;
use etcd_operator_etcd::yaml;
use serde_json::json;

use super::harness::{Cluster, Machine as _, Member};

/// Writes a static pod with these flags. Its paths are those of the member's machine.
fn static_pod(member: &Member, name: &str, flags: &[String]) {
    let on_machine = flags.iter().map(|flag| flag.replace(member.root.to_str().unwrap(), ""));
    let command = Vec::from_iter([name.to_owned()].into_iter().chain(on_machine));
    let annotations = json!({"kubeadm.kubernetes.io/etcd.advertise-client-urls": member.url});
    let pod = json!({
        "metadata": {"name": name, "namespace": "kube-system", "annotations": annotations},
        "spec": {"containers": [{"name": name, "command": command}]},
    });
    let text = yaml::encode(&pod).unwrap();
    member.write(&format!("etc/kubernetes/manifests/{name}.yaml"), &text);
}

/// Starts etcd as its pod would be, and leaves its log where the runtime does.
pub(super) fn crash(member: &mut Member) {
    static_pod(member, "etcd", &member.flags);
    let log = member.fail_to_start();
    let lines =
        Vec::from_iter(log.lines().map(|it| format!("2026-01-01T00:00:00Z stderr F {it}\n")));
    member.write("var/log/pods/kube-system_etcd-cp1_1234/etcd/3.log", &lines.concat());
}

#[test]
#[ignore = "needs etcd; long"]
fn an_etcd_that_does_not_start_is_explained_from_its_files_and_its_log() {
    let mut cluster = Cluster::new(1, "https", &[]);
    cluster.start_all();
    let member = &mut cluster.members[0];
    member.stop();
    let says = |member: &Member, phrase| {
        member.doctor(&[]).has(&["NotRunning"]).says(&[phrase]);
    };
    static_pod(member, "etcd", &member.flags);
    says(member, "the kubelet does not run");

    for (flag, phrase) in [
        ("--experimental-removed-long-ago", "flag provided but not defined"),
        (
            "--listen-peer-urls=https://192.0.2.1:2380",
            "192.0.2.1, which this machine does not have",
        ),
        ("--key-file=/pki/lost.key", "/pki/lost.key does not exist"),
    ] {
        member.flags.push(flag.into());
        crash(member);
        says(member, phrase);
        member.flags.pop();
    }
    let squatter = TcpListener::bind(member.peer.trim_start_matches("https://")).unwrap();
    crash(member);
    says(member, "address already in use");
    says(member, "the kubelet does not run. From before that, its log says");
    drop(squatter);

    let database = fs::File::options().write(true).open(member.root.join("data/member/snap/db"));
    database.unwrap().write_all_at(&[0xff; 8192], 0).unwrap();
    crash(member);
    says(member, "has no readable meta page");

    // The API server is the only sign of an etcd whose manifest is unusable.
    static_pod(member, "kube-apiserver", &[format!("--etcd-servers={}", member.url)]);
    let manifest = member.write("etc/kubernetes/manifests/etcd.yaml", "spec:\n\tcontainers: [");
    says(member, "is not valid YAML");
    fs::remove_file(manifest).unwrap();
    says(member, "has no etcd.yaml");
}

#[test]
#[ignore = "needs etcd"]
fn a_failed_first_start_is_no_damage_but_a_lost_wal_is() {
    let mut cluster = Cluster::new(1, "http", &[]);
    let member = &mut cluster.members[0];
    member.flags.push("--name=another".into());
    crash(member);
    let report = member.doctor(&[]);
    report.has(&["NotRunning"]).says(&["couldn't find local name", "the same name in --name"]);
    assert_eq!(report.outcome("Files"), "NotChecked");

    member.flags.pop();
    static_pod(member, "etcd", &member.flags);
    member.start();
    member.etcdctl(&["put", "key", "value"]);
    member.etcdctl(&["defrag"]);
    member.stop();
    fs::remove_dir_all(member.root.join("data/member/wal")).unwrap();
    member.doctor(&[]).has(&["NotRunning"]).says(&["is damaged"]);
}

#[test]
#[ignore = "needs etcd; long"]
fn a_stopped_service_is_found_by_its_unit_and_its_peers_by_its_database() {
    let mut cluster = Cluster::start(3, &[]);
    let id = format!("{:x}", cluster.members[2].id());
    let [first, _, last] = &mut cluster.members[..] else { unreachable!() };
    // This commits the members' client URLs to its database.
    last.etcdctl(&["get", "any"]);
    last.etcdctl(&["defrag"]);
    last.stop();
    last.write(
        "etc/etcd.env",
        &format!("# etcd\nETCD_DATA_DIR=\"/data\"\nETCD_LISTEN_CLIENT_URLS={}\n", last.url),
    );
    let unit =
        "[Service]\nEnvironmentFile=-/etc/etcd.env\nExecStart=/usr/bin/etcd \\\n  --name m2\n";
    last.write("etc/systemd/system/etcd.service", unit);
    first.etcdctl(&["get", "any"]);
    last.doctor(&[])
        .has(&["NotRunning", "MemberDown"])
        .says(&["systemctl status etcd", "etcd.service"]);
    first.etcdctl(&["member", "remove", &id]);
    last.doctor(&[])
        .has(&["NotRunning"])
        .says(&["was removed from the cluster", "replacing-a-member"]);
}

#[test]
#[ignore = "needs etcd and root; long"]
fn expiring_certificates_a_copy_of_a_manifest_and_a_full_disk_are_found() {
    let mut cluster = Cluster::new(1, "https", &[]);
    let data = cluster.members[0].root.join("data");
    fs::create_dir(&data).unwrap();
    let _disk = SmallDisk::mount(data, 400).unwrap();
    cluster.start_all();
    let (member, manifests) = (&cluster.members[0], "etc/kubernetes/manifests");
    static_pod(member, "etcd", &member.flags);
    member.doctor(&[]).has(&[]);

    let copy = member.root.join(manifests).join("etcd.yaml.bak");
    fs::copy(member.root.join(manifests).join("etcd.yaml"), &copy).unwrap();
    let ballast = member.write("data/ballast", &"x".repeat(200 << 20));
    member.doctor(&[]).has(&["DiskFull", "DuplicateManifest"]).says(&["etcd.yaml.bak"]);
    [copy, ballast].iter().for_each(|file| fs::remove_file(file).unwrap());

    let mut params = rcgen::CertificateParams::default();
    let soon = (jiff::Zoned::now() + jiff::Span::new().days(20)).date();
    params.not_after =
        rcgen::date_time_ymd(soon.year().into(), soon.month() as u8, soon.day() as u8);
    member.write(
        "pki/apiserver.crt",
        &params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem(),
    );
    static_pod(member, "kube-apiserver", &["--tls-cert-file=/pki/apiserver.crt".into()]);
    member.doctor(&[]).has(&["CertificateExpires"]).says(&["Warning", "`kubeadm certs renew all`"]);

    cluster.ca.expire(&member.root.join("pki"));
    let report = member.doctor(&[]);
    report.has(&["CertificateExpires", "CertificateExpires"]);
    report.says(&["server.crt expired on 2021-01-01", "peer.crt", "`kubeadm certs renew all`"]);
    cluster.members[0].stop();
}

#[test]
#[ignore = "needs etcd; long"]
fn a_renewed_ca_is_a_finding_until_etcd_has_loaded_it() {
    let mut cluster = Cluster::new(1, "https", &[]);
    cluster.start_all();
    let member = &mut cluster.members[0];
    member.doctor(&[]).has(&[]);
    std::thread::sleep(std::time::Duration::from_secs(3));
    let mut params = rcgen::CertificateParams::default();
    params.not_before = std::time::SystemTime::now().into();
    let new = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem();
    member
        .write("pki/ca.crt", &(new + &fs::read_to_string(member.root.join("pki/ca.crt")).unwrap()));
    member.doctor(&[]).has(&["CertificateExpires"]).says(&["still uses the old CA"]);
    member.stop();
    member.start();
    member.etcdctl(&["get", "any"]);
    member.doctor(&[]).has(&[]);
}

#[test]
#[ignore = "needs etcd"]
fn the_etcd_of_an_application_is_not_taken_for_that_of_the_api_server() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let url = format!("http://127.0.0.1:{}", crate::keeper::common::port());
    static_pod(member, "kube-apiserver", &[format!("--etcd-servers={url}")]);
    fs::create_dir_all(member.root.join("proc/1/ns")).unwrap();
    std::os::unix::fs::symlink("net:[1]", member.root.join("proc/1/ns/net")).unwrap();
    let report = member.doctor(&[]);
    assert_eq!((report.code, &report.json["members"]), (3, &json!([])), "{}", report.text);
    member.doctor(&["--endpoints", &member.url]).has(&[]);
}

#[test]
#[ignore = "needs etcd; long"]
fn the_flag_that_keeps_the_api_server_from_etcd_is_named() {
    let mut cluster = Cluster::new(1, "https", &[]);
    cluster.start_all();
    let member = &cluster.members[0];
    crate::keeper::common::pki::Ca::new().write(&member.root.join("other"), &[]);
    let report = |servers: &str, ca_dir: &str, client_dir: &str| {
        let flags = [
            format!("--etcd-servers={servers}"),
            format!("--etcd-cafile=/{ca_dir}/ca.crt"),
            format!("--etcd-certfile=/{client_dir}/client.crt"),
            format!("--etcd-keyfile=/{client_dir}/client.key"),
        ];
        static_pod(member, "kube-apiserver", &flags);
        member.doctor(&[])
    };
    let unused = format!("https://127.0.0.1:{}", crate::keeper::common::port());
    report(&format!("{unused},{}", member.url), "pki", "pki").has(&[]);

    let problems = ["ApiServerCannotConnect"];
    report(&unused, "pki", "pki").has(&problems).says(&["its --etcd-servers"]);
    report(&member.url, "other", "pki").has(&problems).says(&["its --etcd-cafile"]);
    report(&member.url, "pki", "other").has(&problems).says(&["its --etcd-certfile"]);
    report(&member.url, "pki", "lost").has(&problems).says(&["/lost/client.crt does not exist"]);
}
