//! The refusals of `doctor --fix` that come before its first change to a running cluster.

use super::harness::{Cluster, Machine as _, Member};

fn full_cluster() -> Cluster {
    let cluster = Cluster::start(1, &["--quota-backend-bytes=4000000", "--bcrypt-cost=4"]);
    cluster.members[0].put_all(std::iter::repeat("key".to_owned()), 100_000);
    cluster
}

#[track_caller]
fn assert_is_not_compacted(member: &Member) {
    let first = etcd_client::GetOptions::new().with_revision(2);
    member.call(async |etcd| etcd.get("key", Some(first)).await.unwrap());
}

#[test]
#[ignore = "needs etcd"]
fn nothing_is_compacted_if_the_snapshot_cannot_be_saved() {
    let cluster = full_cluster();
    let member = &cluster.members[0];
    member.write("a-file", "");
    let report = member.doctor(&["--fix", "--yes", "--snapshot-dir", "/a-file"]);
    report.fails_with("--snapshot-dir /a-file");
    assert_is_not_compacted(member);
}

#[test]
#[ignore = "needs etcd; long"]
fn a_user_who_may_not_read_everything_repairs_nothing() {
    let cluster = full_cluster();
    let member = &cluster.members[0];
    member.etcdctl(&["user", "add", "root:secret"]);
    member.etcdctl(&["user", "add", "guest:secret"]);
    member.etcdctl(&["role", "add", "reader"]);
    member.etcdctl(&["user", "grant-role", "guest", "reader"]);
    member.etcdctl(&["auth", "enable"]);
    let as_guest = ["--fix", "--yes", "--user=guest:secret"];
    member.doctor(&as_guest).fails_with("it is unknown whether the operator runs this cluster");

    // Only root may take a snapshot.
    let root = "--user=root:secret";
    member.etcdctl(&[root, "role", "grant-permission", "reader", "read", "", "--prefix"]);
    member.doctor(&as_guest).fails_with("because the snapshot failed");
    member.etcdctl(&[root, "auth", "disable"]);
    assert_is_not_compacted(member);
}

#[test]
#[ignore = "needs etcd"]
fn a_name_of_several_members_removes_none() {
    let mut cluster = Cluster::start(2, &[]);
    let second = &mut cluster.members[1];
    second.stop();
    second.flags.push("--name=m0".into());
    second.start();
    second.etcdctl(&["get", "any"]);
    second.doctor(&["--fix", "--yes", "--dead", "m0"]).fails_with("several members; give its ID");
}
