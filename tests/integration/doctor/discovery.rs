//! How `doctor` finds an etcd and its credentials.

use etcd_operator_etcd::yaml;
use serde_json::{Map, json};

use super::harness::{Cluster, JSON_LOG, Machine as _, WITH_SYNCS, doctor, operator, text};
use crate::keeper::common::{Bed, other_etcd};

#[test]
#[ignore = "needs etcd; long"]
fn a_healthy_cluster_has_no_finding_however_it_is_configured_and_nothing_is_changed() {
    let mut cluster = Cluster::new(3, "https", &[WITH_SYNCS]);
    let split = |flag: &String| {
        let (name, value) = flag[2..].split_once('=').unwrap_or((&flag[2..], "true"));
        (name.to_owned(), value.to_owned())
    };
    let [_, by_environment, by_file] = &mut cluster.members[..] else { unreachable!() };
    for (name, value) in std::mem::take(&mut by_environment.flags).iter().map(split) {
        let variable = format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
        by_environment.environment.push((variable, value));
    }
    let mut config = json!({"client-transport-security": {}, "peer-transport-security": {}});
    for (name, value) in by_file.flags.iter().map(split) {
        let value = serde_json::from_str(&value).unwrap_or(json!(value));
        match (name.strip_prefix("peer-"), name.ends_with("-file") || name.ends_with("-auth")) {
            (Some(name), true) => config["peer-transport-security"][name] = value,
            (None, true) => config["client-transport-security"][name] = value,
            (_, false) => config[name] = value,
        }
    }
    let config: Map<_, _> = serde_json::from_value(config).unwrap();
    let file = by_file.write("etcd.yml", &yaml::encode(&config).unwrap());
    by_file.flags = vec!["--config-file".into(), file.display().to_string()];
    cluster.start_all();

    let first = &cluster.members[0];
    let mut facts = crate::golden::facts::Facts::default();
    facts.add_shape("doctor $", &first.doctor(&[]).has(&[]).says(&["NoBackup"]).json, &[]);
    facts.assert_compatible("output-doctor");
    first.etcdctl(&["snapshot", "save", first.root.join("backup.db").to_str().unwrap()]);
    let before = first.status()["raftIndex"].clone();
    let elsewhere = doctor(&first.root.join("elsewhere"), &[], &first.etcdctl_variables());
    for report in cluster.members.iter().map(|member| member.doctor(&[])).chain([elsewhere]) {
        assert_eq!(report.has(&[]).json["findings"], json!([]), "{}", report.text);
        let members = report.json["members"].as_array().unwrap();
        assert_eq!(members.iter().filter(|it| it["syncSeconds"].is_f64()).count(), 3);
    }
    assert_eq!(first.status()["raftIndex"], before);

    let screen = text(&operator().arg("doctor").arg("--root").arg(&first.root).output().unwrap());
    assert!(screen.contains("leader") && screen.ends_with("Healthy\n"), "{screen}");

    // Rejected credentials are not taken for a lost quorum.
    let stranger = Bed::new();
    stranger.ca.write(stranger.tmp.path(), &[]);
    let ca = stranger.tmp.path().join("ca.crt");
    let flags = ["--endpoints", &first.url, "--cacert", ca.to_str().unwrap()];
    first.doctor(&flags).is_unknown("Quorum").says(&["no access to etcd"]);
    first.doctor(&[&flags[..], &["--insecure-skip-tls-verify"]].concat()).has(&[]);
    first.doctor(&["--cacert", "/missing.crt"]).fails_with("--cacert /missing.crt");
}

#[test]
#[ignore = "needs etcd"]
fn a_user_of_etcds_own_authentication_can_diagnose() {
    let cluster = Cluster::start(1, &["--bcrypt-cost=4"]);
    let member = &cluster.members[0];
    member.etcdctl(&["user", "add", "root:secret"]);
    member.etcdctl(&["auth", "enable"]);
    member.doctor(&[]).is_unknown("Quorum").says(&["--user"]);
    member.doctor(&["--user", "root:wrong"]).is_unknown("Quorum").says(&["--user"]);
    member.doctor(&["--user", "root:secret"]).has(&[]).says(&["snapshot save"]);

    let mut save = operator();
    save.args(["snapshot", "save", "--user=root:secret", "--root"]).arg(&member.root);
    save.arg(member.root.join("saved"));
    std::fs::create_dir(member.root.join("saved")).unwrap();
    assert!(save.status().unwrap().success());
    assert_eq!(member.doctor(&["--user", "root:secret"]).outcome("Backup"), "Passed");
}

#[test]
#[ignore = "needs etcd; long"]
fn a_certificate_for_servers_only_and_automatic_tls_are_no_findings() {
    let mut cluster = Cluster::new(1, "https", &[]);
    let pki = cluster.members[0].root.join("pki");
    cluster.ca.restrict_to_servers(&pki, "server");
    cluster.start_all();
    let member = &mut cluster.members[0];
    std::fs::remove_file(pki.join("client.crt")).unwrap();
    member.doctor(&[]).has(&[]);
    cluster.ca.restrict_to_servers(&pki, "peer");
    member.doctor(&[]).is_unknown("Quorum").says(&["--cert"]);

    member.stop();
    member.flags.retain(|it| !it.contains("-file=") && !it.contains("cert-auth"));
    member.flags.extend(["--auto-tls", "--peer-auto-tls"].map(String::from));
    member.start();
    member.wait_until_serving();
    member.doctor(&[]).has(&[]);
}

#[test]
#[ignore = "needs etcd and Debian's etcd; soak"]
fn the_etcd_of_debian_has_known_bugs() {
    let mut cluster = Cluster::new(1, "http", JSON_LOG);
    cluster.members[0].program = other_etcd("etcd-debian");
    cluster.start_all();
    cluster.members[0].doctor(&[]).has(&[]).says(&["KnownBug", "3.5.23"]);
}
