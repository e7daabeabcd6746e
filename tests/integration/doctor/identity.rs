//! "Healthy" needs one cluster with the same data, and `--fix` only the etcd that was named.

use std::fs;

use super::harness::{Cluster, Machine as _, Member, doctor};

const QUOTA: &str = "--quota-backend-bytes=4000000";

/// Gives it the IDs that every etcd with the default peer settings has.
fn with_default_ids(member: &mut Member) {
    let peer = "http://localhost:2380";
    member.flags.push(format!("--initial-advertise-peer-urls={peer}"));
    member.flags.push(format!("--initial-cluster={}={peer}", member.name));
}

#[test]
#[ignore = "needs etcd; long"]
fn of_two_etcds_with_equal_ids_only_the_named_one_is_read_and_changed() {
    let [mut here, mut there] = [(); 2].map(|()| Cluster::new(1, "http", &[QUOTA]));
    there.members[0].flags.push(format!("--advertise-client-urls={}", here.members[0].url));
    for cluster in [&mut here, &mut there] {
        with_default_ids(&mut cluster.members[0]);
        cluster.start_all();
    }
    let (here, there) = (&here.members[0], &there.members[0]);
    assert_eq!(here.id(), there.id());
    here.put_all(std::iter::repeat_n("key".to_owned(), 3), 4);
    there.put_all(std::iter::repeat("key".to_owned()), 100_000);

    here.doctor(&["--endpoints", &there.url]).has(&["NoSpace"]);
    let fixed = here.doctor(&["--endpoints", &there.url, "--fix", "--yes"]);
    fixed.has(&[]).says(&[&format!("Plan, for the etcd at {}:", there.url)]);
    assert_eq!(fixed.outcome("Files"), "NotChecked", "this machine's etcd is another one");
    here.etcdctl(&["get", "key", "--rev=2"]);

    let both = format!("{},{}", here.url, there.url);
    here.doctor(&["--endpoints", &both]).has(&["Split"]).says(&["is another process"]);
}

#[test]
#[ignore = "needs etcd; long"]
fn members_that_were_started_alone_are_a_split_until_they_have_joined() {
    let mut cluster = Cluster::new(2, "http", &[]);
    let configured = Vec::from_iter(cluster.members.iter().map(|it| it.flags.clone()));
    cluster.members.iter_mut().for_each(with_default_ids);
    cluster.members.iter_mut().for_each(Member::start_alone);
    for (member, flags) in cluster.members.iter_mut().zip(configured) {
        member.etcdctl(&["put", "key", &member.name]);
        member.stop();
        member.flags = flags;
    }
    let [first, second] = &mut cluster.members[..] else { unreachable!() };
    first.start_alone();
    assert_eq!(first.doctor(&[]).says(&[&second.peer]).outcome("OneCluster"), "NotChecked");
    second.start_alone();
    let fixed = first.doctor(&["--fix", "--yes"]);
    fixed.has(&["Split"]).says(&["Changing the peer URL", &second.peer]);

    second.stop();
    second.join_anew(first);
    cluster.members.iter().for_each(|it| _ = it.doctor(&[]).has(&[]));
}

#[test]
#[ignore = "needs etcd; long"]
fn a_member_with_other_data_is_named_and_replaced() {
    let mut cluster = Cluster::start(3, &[]);
    let [first, _, odd] = &mut cluster.members[..] else { unreachable!() };
    let db = odd.root.join("data/member/snap/db");
    let committed = |member: &Member| {
        member.etcdctl(&["get", "any"]);
        member.etcdctl(&["defrag"]);
        fs::read(&db).unwrap()
    };
    first.put_all((0..2).map(|n| format!("early/{n}")), 4);
    let mut old = committed(odd);
    first.put_all((0..20).map(|n| format!("late/{n}")), 4);
    let new = committed(odd);
    odd.stop();
    // It has skipped the writes, and has counted their entries as applied.
    let name = b"consistent_index";
    let places = |db: &[u8]| {
        Vec::from_iter(
            (0..db.len()).filter(|at| db[*at..].starts_with(name)).map(|at| at + name.len()),
        )
    };
    let index = places(&new).into_iter().map(|at| new[at..at + 8].to_vec()).max().unwrap();
    places(&old).into_iter().for_each(|at| old[at..at + 8].copy_from_slice(&index));
    fs::write(&db, old).unwrap();
    odd.start();
    odd.etcdctl(&["get", "any"]);

    let keys = first.keys();
    let report = first.doctor(&["--fix", "--yes"]);
    report
        .has(&["DataDiffers"])
        .says(&["the data of m2 differs", "m2 is at revision 3 with 2 keys"]);
    odd.stop();
    first.doctor(&["--fix", "--yes", "--dead", "m2"]).has(&[]);
    odd.join_anew(first);
    odd.doctor(&[]).has(&[]);
    assert_eq!(odd.keys(), keys);
}

#[test]
#[ignore = "needs etcd; long"]
fn a_member_that_has_lost_its_data_is_replaced_while_the_others_serve() {
    let mut cluster = Cluster::start(3, &[]);
    let [first, _, lost] = &mut cluster.members[..] else { unreachable!() };
    lost.etcdctl(&["put", "key", "value"]);
    lost.stop();
    fs::remove_dir_all(lost.root.join("data")).unwrap();
    lost.write_unit();
    first.etcdctl(&["get", "any"]);
    let report = lost.doctor(&[]);
    report.has(&["NotRunning", "MemberDown"]).says(&["has no data", "#replacing-a-member"]);
    assert!(!report.text.contains("a-lost-quorum"), "{}", report.text);
    lost.doctor(&["--fix", "--yes", "--dead", "m2"]).says(&["Removing m2"]);
    lost.join_anew(first);
    lost.doctor(&[]).has(&[]);
    assert_eq!(lost.keys(), first.keys());
}

#[test]
#[ignore = "needs etcd"]
fn a_named_endpoint_that_does_not_respond_leaves_the_verdict_open() {
    let cluster = Cluster::start(1, &[]);
    let (member, silent) =
        (&cluster.members[0], format!("127.0.0.1:{}", crate::keeper::common::port()));
    let from_elsewhere =
        |endpoints: &str| doctor(&member.root.join("elsewhere"), &["--endpoints", endpoints], &[]);
    from_elsewhere(&format!("{silent},{}", member.url)).is_unknown("OneCluster").says(&[&silent]);
    from_elsewhere(&silent).is_unknown("Quorum");
    assert_eq!(from_elsewhere(&member.url).has(&[]).outcome("Files"), "NotChecked");
    from_elsewhere(" ").fails_with("names no member");
}
