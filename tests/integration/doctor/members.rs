//! The findings about members, and their repairs.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use etcd_operator_test_etcd::Timeouts;

use super::harness::{Cluster, Machine as _, Network, WITH_SYNCS, doctor};
use crate::keeper::common::{port, wait_for};

#[test]
#[ignore = "needs etcd; soak; heavy"]
fn only_a_member_that_is_dead_and_declared_so_is_removed_and_never_without_a_quorum() {
    let mut cluster = Cluster::new(3, "http", &["--strict-reconfig-check=true"])
        .with_timeouts(Timeouts::Real)
        .started();
    let count = |cluster: &Cluster| {
        cluster.members[0].etcdctl(&["member", "list"])["members"].as_array().unwrap().len()
    };
    cluster.members[0].doctor(&["--fix", "--yes", "--dead", "m1"]).fails_with("it responds");
    cluster.members[0].doctor(&["--fix", "--yes", "--dead", "m9"]).fails_with("m0");

    let peer = format!("--peer-urls=http://127.0.0.1:{}", port());
    let added = cluster.members[0].etcdctl(&["member", "add", "new", "--learner", &peer]);
    let id = format!("{:016x}", added["member"]["ID"].as_u64().unwrap());
    cluster.members[0].doctor(&[]).has(&["MemberNeverStarted"]).says(&[&format!("--dead {id}")]);
    cluster.members[0].doctor(&["--fix", "--yes", "--dead", &id]).has(&[]);

    cluster.members[1].stop();
    cluster.members[2].stop();
    let lost = cluster.members[0].doctor(&["--fix", "--yes"]);
    lost.has(&["QuorumLost"]).says(&["1 of 3 voters respond", "m1", "m2"]);
    assert!(!lost.text.contains("--dead"), "{}", lost.text);
    cluster.members[0].doctor(&["--fix", "--yes", "--dead", "m2"]).fails_with("no quorum");

    cluster.members[1].start();
    cluster.members[0].etcdctl(&["get", "any"]);
    cluster.members[0]
        .doctor(&["--fix", "--yes"])
        .has(&["MemberDown"])
        .says(&["Critical", "--dead m2"]);
    cluster.members[0].doctor(&["--fix", "--dead", "m2"]).fails_with("not confirmed");
    assert_eq!(count(&cluster), 3);
    cluster.members[0]
        .doctor(&["--fix", "--yes", "--dead", "m2"])
        .has(&[])
        .says(&["Saved and verified"]);
    assert_eq!(count(&cluster), 2);
}

#[test]
#[ignore = "needs etcd; soak; heavy"]
fn a_member_that_only_this_machine_cannot_reach_is_not_dead() {
    let mut cluster = Cluster::new(3, "http", &[]);
    cluster.members[2].flags.push(format!("--advertise-client-urls=http://127.0.0.1:{}", port()));
    cluster.start_all();
    let first = &cluster.members[0];
    let elsewhere = |args| doctor(&first.root.join("elsewhere"), args, &first.etcdctl_variables());
    elsewhere(&[]).is_unknown("SameData").says(&["m2 may be running"]);
    elsewhere(&["--fix", "--yes", "--dead", "m2"]).fails_with("its peers are connected to it");
}

#[test]
#[ignore = "needs etcd; soak; heavy"]
fn a_wrong_peer_url_is_corrected_on_the_members_own_machine() {
    let cluster = Cluster::start(3, &[]);
    let (wrong, other) = (cluster.follower(), cluster.leader());
    let url = format!("--peer-urls=http://127.0.0.1:{}", port());
    other.etcdctl(&["member", "update", &format!("{:x}", wrong.id()), &url]);
    wrong.etcdctl(&["put", "applied", "everywhere"]);
    other
        .doctor(&["--fix", "--yes"])
        .has(&["WrongPeerUrl"])
        .says(&["run this command on its machine"]);
    wrong.doctor(&[]).has(&["WrongPeerUrl"]).says(&[&wrong.peer]);
    wrong.doctor(&["--fix", "--yes"]).has(&[]);
    assert!(other.etcdctl(&["member", "list"]).to_string().contains(&wrong.peer));
}

#[test]
#[ignore = "needs etcd, strace and root; soak; alone"]
fn the_leadership_leaves_the_only_slow_disk_and_a_stalled_follower_lags() {
    let cluster = Cluster::start(3, &[WITH_SYNCS]);
    let (slow, other) = (cluster.leader(), cluster.follower());
    let delay = Duration::from_millis(80);
    let disk = slow.slow_disk(delay);
    other.under_load(|| {
        other.doctor(&[]).has(&["SlowDisk"]).says(&[&format!("{}, the leader,", slow.name)]);
        let second = other.slow_disk(delay);
        other.doctor(&["--fix", "--yes"]).has(&["SlowDisk", "SlowDisk"]);
        assert_eq!(cluster.leader().name, slow.name);
        drop(second);
    });
    // The transfer may drop a write, which ends the load.
    other.under_load(|| other.doctor(&["--fix", "--yes"]).says(&["Moving the leadership"]).code);
    let leader = cluster.leader();
    assert_ne!(leader.name, slow.name);
    drop(disk);

    let _stalled = slow.stall_log();
    leader.put_all((0..50).map(|n| format!("overdue/{n}")), 4);
    leader.under_load(|| {
        leader.doctor(&[]).says(&["MemberLags", &format!("{} has not applied", slow.name)]).code
    });
}

#[test]
#[ignore = "needs etcd, strace and root; soak; heavy"]
fn stalls_are_found_in_metrics_that_have_a_port_of_their_own() {
    let metrics = format!("--listen-metrics-urls=http://127.0.0.1:{}", port());
    let http = format!("--listen-client-http-urls=http://127.0.0.1:{}", port());
    let cluster = Cluster::start(1, &[&metrics, &http, WITH_SYNCS]);
    let member = &cluster.members[0];
    let remote = doctor(&member.root.join("elsewhere"), &[], &member.etcdctl_variables());
    assert_eq!(remote.has(&[]).outcome("Disks"), "NotChecked");
    let disk = member.stalling_disk(Duration::from_millis(600));
    member.put_all((0..30).map(|n| format!("key/{n}")), 4);
    drop(disk);
    member.doctor(&[]).has(&["SlowDisk"]).says(&["took over 500 ms"]);
    member.under_load(|| member.doctor(&[]).has(&[]).code);
}

#[test]
#[ignore = "needs etcd; soak; heavy"]
fn frequent_elections_and_the_alarm_corrupt_are_found() {
    let cluster = Cluster::start(2, &[]);
    for _ in 0..6 {
        cluster.move_leader(cluster.follower());
    }
    cluster.leader().doctor(&[]).has(&["FrequentElections"]);

    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut options = etcd_client::AlarmOptions::new();
    options.with_member(follower.id());
    let (action, alarm) = (etcd_client::AlarmAction::Activate, etcd_client::AlarmType::Corrupt);
    leader.call(async |etcd| etcd.alarm(action, alarm, Some(options)).await.unwrap());
    let report = leader.doctor(&["--fix", "--yes"]);
    report
        .has(&["Corrupt", "FrequentElections"])
        .says(&[&format!("the data of {}", follower.name)]);
}

/// A process cannot be given a clock of its own, so a proxy changes the date in its responses.
#[test]
#[ignore = "needs etcd; soak; heavy"]
fn a_distant_member_and_its_wrong_clock_are_found() {
    let mut cluster = Cluster::new(2, "http", &[]);
    let listener = TcpListener::bind(("127.0.0.1", port())).unwrap();
    let distant = &mut cluster.members[1];
    distant
        .flags
        .push(format!("--advertise-client-urls=http://{}", listener.local_addr().unwrap()));
    let target = distant.url.trim_start_matches("http://").to_owned();
    let copy = |mut from: TcpStream, mut to: TcpStream| {
        thread::spawn(move || {
            let mut buffer = vec![0; 1 << 20];
            while let Ok(count @ 1..) = from.read(&mut buffer) {
                thread::sleep(Duration::from_millis(60));
                if let Some(at) = buffer[..count].windows(8).position(|it| it == b"\r\nDate: ") {
                    let ahead = jiff::Timestamp::now() + jiff::SignedDuration::from_secs(60);
                    let date = ahead.strftime("%a, %d %b %Y %H:%M:%S GMT").to_string();
                    buffer[at + 8..][..date.len()].copy_from_slice(date.as_bytes());
                }
                let _ = to.write_all(&buffer[..count]);
            }
            to.shutdown(Shutdown::Both)
        })
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let etcd = wait_for("etcd", String::new, || TcpStream::connect(&target).ok());
            copy(client.try_clone().unwrap(), etcd.try_clone().unwrap());
            copy(etcd, client);
        }
    });
    cluster.start_all();
    cluster.members[0]
        .doctor(&[])
        .has(&["SlowLink", "ClockSkew"])
        .says(&["a round trip to m1", "the clock of m1"]);
}

#[test]
#[ignore = "needs etcd, ip and root; soak; heavy"]
fn an_advertised_client_url_needs_a_listener_and_a_certificate() {
    let network = Network::new();
    let mut cluster = Cluster::new(1, "https", &[]);
    let member = &mut cluster.members[0];
    member.shell(&format!("{} ip address add 192.0.2.1/32 dev lo", network.prefix.join(" ")));
    member.prefix.clone_from(&network.prefix);
    let advertised = member.url.replace("127.0.0.1", "192.0.2.1");
    member.flags.push(format!("--advertise-client-urls={advertised}"));
    member.start();
    member.etcdctl(&["get", "any"]);
    member.doctor(&[]).has(&["WrongClientUrl"]).says(&[&advertised, "--listen-client-urls"]);

    member.stop();
    member.flags.push(format!("--listen-client-urls={},{advertised}", member.url));
    member.start();
    member.etcdctl(&["get", "any"]);
    member.doctor(&[]).has(&["WrongClientUrl"]).says(&["certificates for that address"]);

    let addresses = ["127.0.0.1".parse().unwrap(), "192.0.2.1".parse().unwrap()];
    cluster.ca.write(&member.root.join("pki"), &addresses);
    member.doctor(&[]).has(&[]);
}
