//! Members that run and have no quorum, and the advice that brings it about.

use std::process::Command;

use etcd_operator_test_etcd::{Timeouts, elect};

use super::harness::{Cluster, JSON_LOG, Machine as _, Network};
use crate::keeper::common::{other_etcd, port, wait_for};

/// A new member does not serve before it has a quorum. Its peer port is open once it stores the list.
fn until_listening(cluster: &Cluster) {
    for member in &cluster.members {
        let log = || member.log();
        let db = member.root.join("data/member/snap/db");
        let is_stored = || etcd_operator_salvage::members(&db).len() == cluster.members.len();
        let is_open = || log().contains("serving peer traffic") && is_stored();
        wait_for("the peer port", log, || is_open().then_some(()));
    }
}

#[test]
#[ignore = "needs etcd, iptables, ip and root; soak"]
fn a_firewall_is_named_also_from_outside_of_the_members_network() {
    let (network, mut cluster) =
        (Network::new(), Cluster::new(2, "http", &[]).with_timeouts(Timeouts::Real));
    let blocked = cluster.members[1].peer.clone();
    let rules = Vec::from_iter(
        cluster.members.iter().map(|it| it.peer.rsplit(':').next().unwrap().to_owned()),
    );
    let firewall = |verb: &str| {
        for port in &rules {
            let mut command = Command::new(&network.prefix[0]);
            command
                .args(&network.prefix[1..])
                .args(["iptables", verb, "INPUT", "-p", "tcp", "--dport", port, "-j", "DROP"]);
            assert!(command.status().unwrap().success());
        }
    };
    firewall("-A");
    for member in &mut cluster.members {
        member.prefix.clone_from(&network.prefix);
        member.start();
    }
    until_listening(&cluster);
    let report = cluster.members[0].doctor(&[]);
    report.has(&["QuorumLost"]).says(&[&format!("m1 at {blocked} is not reachable"), "firewall"]);
    assert!(!report.text.contains("start etcd"), "{}", report.text);
    firewall("-D");
    cluster.members.iter().for_each(|it| drop(it.etcdctl(&["get", "any"])));
    cluster.members[0].doctor(&[]).has(&[]);
}

#[test]
#[ignore = "needs etcd; soak"]
fn the_certificate_of_another_machine_is_named_on_both() {
    let mut cluster = Cluster::new(2, "https", &[]).with_timeouts(Timeouts::Real);
    let pki = cluster.members[1].root.join("pki");
    cluster.ca.write(&pki, &["192.0.2.9".parse().unwrap()]);
    cluster.members.iter_mut().for_each(|it| it.start());
    until_listening(&cluster);
    let phrases =
        ["m1 at https://", "has a peer certificate that is not valid for it", "give m1 a peer"];
    cluster.members[0].doctor(&[]).has(&["QuorumLost"]).says(&phrases);
    cluster.members[1].doctor(&[]).has(&["QuorumLost"]).says(&phrases);
    cluster.ca.write(&pki, &["127.0.0.1".parse().unwrap()]);
    cluster.members.iter().for_each(|it| drop(it.etcdctl(&["get", "any"])));
    cluster.members[1].doctor(&[]).has(&[]);
}

#[test]
#[ignore = "needs etcd; soak"]
fn another_cluster_id_is_a_split() {
    let mut cluster = Cluster::new(2, "http", &[]);
    cluster.members[1].flags.push("--initial-cluster-token=another".into());
    cluster.members.iter_mut().for_each(|it| it.start());
    until_listening(&cluster);
    let report = cluster.members[0].doctor(&[]);
    report
        .has(&["Split", "QuorumLost"])
        .says(&[&format!("{} belongs to cluster", cluster.members[1].peer)]);
}

#[test]
#[ignore = "needs etcd; soak"]
fn a_third_member_that_has_started_as_a_new_cluster_is_one_finding_and_its_cure_runs() {
    let mut cluster = Cluster::new(3, "http", &[]);
    let [first, second, third] = &mut cluster.members[..] else { unreachable!() };
    let founders = format!("--initial-cluster=m0={},m1={}", first.peer, second.peer);
    for founder in [&mut *first, &mut *second] {
        founder.flags.push(founders.clone());
        founder.start();
    }
    elect(&[first.as_voter(), second.as_voter()]);
    first.etcdctl(&["put", "key", "value"]);
    third.start();
    let database = third.root.join("data/member/snap/db");
    wait_for("its member list", String::new, || {
        (etcd_operator_salvage::members(&database).len() == 3).then_some(())
    });

    let add = format!("member add m2 --peer-urls={}", third.peer);
    let existing = "--initial-cluster-state=existing";
    third.doctor(&[]).has(&["Split"]).says(&[&add, existing]);
    first.etcdctl(&Vec::from_iter(add.split(' ')));
    first.doctor(&[]).has(&["Split"]).says(&[&third.peer, existing]);

    third.stop();
    std::fs::rename(third.root.join("data"), third.root.join("data.old")).unwrap();
    third.flags.push(existing.into());
    third.start();
    third.etcdctl(&["get", "any"]);
    third.doctor(&[]).has(&[]);
    assert_eq!(third.keys(), first.keys());
}

#[test]
#[ignore = "needs etcd; soak"]
fn a_second_voter_at_a_wrong_address_is_undone() {
    let mut cluster = Cluster::start(1, &[]);
    let (member, wrong) = (&mut cluster.members[0], format!("http://127.0.0.1:{}", port()));
    member.put_all((0..20).map(|n| format!("key/{n}")), 4);
    let keys = member.keys();
    member.etcdctl(&["member", "add", "new", "--peer-urls", &wrong]);
    member.doctor(&[]).has(&["QuorumLost"]).says(&[
        "has never started",
        &wrong,
        "--force-new-cluster",
    ]);
    for flags in [vec!["--force-new-cluster".to_owned()], Vec::new()] {
        member.stop();
        member.flags.retain(|it| it != "--force-new-cluster");
        member.flags.extend(flags);
        member.start();
        member.etcdctl(&["get", "any"]);
    }
    member.doctor(&[]).has(&[]);
    assert_eq!(member.keys(), keys);
}

#[test]
#[ignore = "needs etcd and Debian's etcd; soak"]
fn the_etcd_of_debian_lists_its_members_without_a_quorum() {
    let mut cluster = Cluster::new(3, "http", JSON_LOG).with_timeouts(Timeouts::Real);
    cluster.members.iter_mut().for_each(|it| it.program = other_etcd("etcd-debian"));
    cluster.start_all();
    cluster.members[0].doctor(&[]).has(&[]);
    cluster.members[1..].iter_mut().for_each(|it| it.stop());
    cluster.members[0]
        .doctor(&[])
        .has(&["QuorumLost"])
        .says(&["start etcd on m1", "start etcd on m2"]);
}

#[test]
#[ignore = "needs etcd; soak"]
fn members_that_have_swapped_addresses_are_told_to_take_the_old_ones() {
    let mut cluster = Cluster::new(2, "http", &[]);
    let first = cluster.members[0].peer.clone();
    let second = cluster.members[1].peer.replace("127.0.0.1", "127.0.0.2");
    let configure = |cluster: &mut Cluster, peers: [&String; 2]| {
        for (member, peer) in cluster.members.iter_mut().zip(peers) {
            member.stop();
            member.peer.clone_from(peer);
            member.flags.extend([
                format!("--initial-cluster=m0={first},m1={second}"),
                format!("--listen-peer-urls={peer}"),
                format!("--initial-advertise-peer-urls={peer}"),
            ]);
        }
    };
    configure(&mut cluster, [&first, &second]);
    cluster.start_all();
    until_listening(&cluster);

    configure(&mut cluster, [&second, &first]);
    cluster.members.iter_mut().for_each(|member| member.start());
    until_listening(&cluster);
    let report = cluster.members[0].doctor(&[]);
    report.has(&["QuorumLost"]).says(&[&format!("lists m0 at {first}"), "old address back"]);
    assert!(!report.text.contains("firewall"), "{}", report.text);

    configure(&mut cluster, [&first, &second]);
    cluster.start_all();
    cluster.members[0].doctor(&[]).has(&[]);
}
