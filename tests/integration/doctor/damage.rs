//! Damaged data on a machine without kubeadm, and the printed steps that bring it back.

use std::fs::{self, File};
use std::process::Command;

use etcd_operator_etcd::db::{Db, DbError, Writer};

use super::harness::{Cluster, Machine as _, Member, Report, WITH_SYNCS};

/// Writes 300 keys, and returns them with their revisions.
pub fn written(member: &Member) -> Vec<(Vec<u8>, i64)> {
    member.put_all((0..300).map(|n| format!("key/{n}")), 400);
    member.etcdctl(&["defrag"]);
    member.keys()
}

/// Stops the member, and leaves only the last 4 of those keys in its database. etcd starts on that.
pub fn lose_old_records(member: &mut Member) {
    let db = member.root.join("data/member/snap/db");
    member.stop();
    let old = Db::open(&db).unwrap();
    fs::remove_file(&db).unwrap();
    let mut new = Writer::new(File::create_new(&db).unwrap()).unwrap();
    for bucket in old.buckets().unwrap() {
        let mut skipped = if bucket == b"key" { 0..296 } else { 0..0 };
        let mut copy = |name: &[u8], value: &[u8]| {
            if skipped.next().is_none() { new.put(name, value) } else { Ok(()) }
        };
        old.records::<DbError>(&bucket, |name, value| Ok(copy(name, value)?)).unwrap();
        new.end_bucket(&bucket).unwrap();
    }
    new.finish_database().unwrap();
}

/// Runs the commands of the advice. Those of systemd are the harness's own.
fn follow(member: &mut Member, report: &Report, salvage_exit_code: u8) {
    let advice = report.json["findings"][0]["next"].as_str().unwrap();
    assert!(!advice.contains("etcdutl"), "some images lack that program: {advice}");
    for command in advice.split('`').skip(1).step_by(2) {
        match command {
            "systemctl stop etcd" => member.stop(),
            "systemctl start etcd" => member.start(),
            _ if command.contains("snapshot salvage") => {
                member.shell(&format!("{command}; test $? = {salvage_exit_code}"));
            }
            _ => member.shell(command),
        }
    }
    member.etcdctl(&["get", "any"]);
}

#[test]
#[ignore = "needs etcd; long"]
fn an_etcd_that_serves_a_few_of_its_keys_is_stopped_and_salvaged() {
    let mut cluster = Cluster::start(1, &[WITH_SYNCS]);
    let member = &mut cluster.members[0];
    let keys = written(member);
    lose_old_records(member);
    member.write_unit();
    member.start();
    member.etcdctl(&["get", "any"]);
    assert_eq!(member.keys().len(), 4);

    let report = member.doctor(&["--fix", "--yes"]);
    report.has(&["DataDamaged"]).says(&["revision 297 is missing", "snapshot salvage"]);
    follow(member, &report, 0);
    member.doctor(&[]).has(&[]);
    assert_eq!(member.keys(), keys);
}

#[test]
#[ignore = "needs etcd; long"]
fn a_log_that_is_behind_the_database_is_damage() {
    let mut cluster = Cluster::start(1, &[WITH_SYNCS]);
    let member = &mut cluster.members[0];
    let log = member.root.join("data/member/wal/0000000000000000-0000000000000000.wal");
    member.etcdctl(&["put", "early", "value"]);
    let old = fs::read(&log).unwrap();
    let keys = written(member);
    member.stop();
    fs::write(&log, old).unwrap();
    member.write_unit();
    member.start();

    let report = member.doctor(&[]);
    report.has(&["NotRunning"]).says(&["is damaged: the log ends at index"]);
    // The lost end of the log may have had writes that the database lacks, so the result is partial.
    follow(member, &report, 3);
    member.doctor(&[]).has(&[]);
    assert_eq!(member.keys(), keys);
}

#[test]
#[ignore = "needs etcd and root"]
fn debians_unit_is_read_with_its_variables_and_its_user() {
    let mut cluster = Cluster::start(1, &[WITH_SYNCS]);
    let member = &mut cluster.members[0];
    member.stop();
    let unit = "[Service]\nEnvironment=DAEMON_ARGS=\nEnvironment=ETCD_NAME=%H\n\
                Environment=ETCD_DATA_DIR=/var/lib/etcd/default\nEnvironmentFile=-/etc/default/%p\n\
                User=etcd\nExecStart=/usr/bin/etcd $DAEMON_ARGS\n";
    member.write("lib/systemd/system/etcd.service", unit);
    member.write("etc/passwd", "etcd:x:987:987::/var/lib/etcd:/usr/sbin/nologin\n");
    let defaults = format!("ETCD_DATA_DIR=\"/data\"\nETCD_LISTEN_CLIENT_URLS={}\n", member.url);
    member.write("etc/default/etcd", &defaults);
    member.doctor(&[]).has(&["NotRunning"]).says(&["`chown -R etcd /data`"]);

    assert!(
        Command::new("chown")
            .args(["-R", "987"])
            .arg(member.root.join("data"))
            .status()
            .unwrap()
            .success()
    );
    member.write(
        "etc/default/etcd",
        &format!("{defaults}DAEMON_ARGS=\"--listen-peer-urls http://192.0.2.1:2380\"\n"),
    );
    member.doctor(&[]).has(&["NotRunning"]).says(&["192.0.2.1, which this machine does not have"]);
}

#[test]
#[ignore = "needs etcd"]
fn the_pod_and_the_configuration_file_of_rke2_are_found() {
    let mut cluster = Cluster::start(1, &[WITH_SYNCS]);
    let member = &mut cluster.members[0];
    member.stop();
    let config = "var/lib/rancher/rke2/server/db/etcd/config";
    member.write(
        config,
        &format!("data-dir: /data\nlisten-client-urls: {},https://192.0.2.1:2379\n", member.url),
    );
    let pod = format!(
        "spec:\n  containers:\n  - name: etcd\n    command: [etcd]\n    args: [--config-file=/{config}]\n"
    );
    member.write("var/lib/rancher/rke2/agent/pod-manifests/etcd.yaml", &pod);
    member.doctor(&[]).has(&["NotRunning"]).says(&["192.0.2.1, which", "pod-manifests/etcd.yaml"]);
}

#[test]
#[ignore = "needs etcd"]
fn a_database_that_was_deleted_under_a_running_etcd_is_saved_as_advised() {
    let cluster = Cluster::start(1, &[WITH_SYNCS]);
    let member = &cluster.members[0];
    member.put_all((0..20).map(|n| format!("key/{n}")), 4);
    std::fs::remove_file(member.root.join("data/member/snap/db")).unwrap();
    member.doctor(&[]).has(&["DataDamaged"]).says(&["was deleted", "do not stop it"]);
    let dir = tempfile::tempdir().unwrap();
    let mut save = super::harness::operator();
    save.args(["snapshot", "save", "--root"]).args([&member.root, dir.path()]);
    assert!(save.status().unwrap().success());
}

#[test]
#[ignore = "needs etcd; long"]
fn a_client_that_uses_up_the_connections_is_named() {
    let mut cluster = Cluster::new(1, "http", &[WITH_SYNCS]);
    cluster.members[0].prefix = ["prlimit", "--nofile=200:200"].map(String::from).into();
    cluster.start_all();
    let (member, address) = (&cluster.members[0], cluster.members[0].url.replace("http://", ""));
    let leaked = Vec::from_iter((0..80).map(|_| std::net::TcpStream::connect(&address).unwrap()));
    member.doctor(&[]).has(&["NotRunning"]).says(&["only 200 files", "from 127.0.0.1"]);
    drop(leaked);
    member.doctor(&[]).has(&[]);
}
