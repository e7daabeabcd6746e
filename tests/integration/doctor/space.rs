//! The findings about full databases, and their repairs.

use std::time::Duration;

use etcd_operator_etcd::client::EtcdClient;
use etcd_operator_etcd::compaction::current_revision;

use super::harness::{Cluster, Machine as _, doctor, operator};

const QUOTA: &str = "--quota-backend-bytes=16000000";

fn reports(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|n| format!("/registry/wgpolicyk8s.io/policyreports/shop/report-{n}"))
}

#[test]
#[ignore = "needs etcd; soak; heavy"]
fn one_command_makes_a_full_cluster_writable_and_loses_no_key() {
    let cluster = Cluster::start(3, &[QUOTA]);
    let member = &cluster.members[0];
    member.put_all(reports(20), 100_000);
    member.put_all(std::iter::repeat("/registry/configmaps/ci/state".to_owned()), 200_000);
    let keys = member.keys();
    member.doctor(&[]).has(&["NoSpace"]).says(&["configmaps in namespace ci", "old revisions"]);
    member.doctor(&["--fix"]).fails_with("not confirmed");
    assert_eq!(member.put_all(reports(1), 4), 0);

    member.doctor(&["--fix", "--yes"]).has(&[]).says(&["etcd accepts writes"]);
    assert_eq!(member.keys(), keys);
    assert!(cluster.members.iter().all(|it| it.put_all(reports(1), 4) == 1));
    let saved = member.root.join("var/backups/etcd");
    assert!(operator().args(["snapshot", "verify"]).arg(saved).output().unwrap().status.success());
}

#[test]
#[ignore = "needs etcd; soak; heavy"]
fn live_data_that_fills_the_quota_is_named_and_left_alone() {
    let cluster = Cluster::start(1, &[QUOTA]);
    let member = &cluster.members[0];
    member.put_all(reports(135), 100_000);
    member.etcdctl(&["defrag"]);
    let top = "policyreports.wgpolicyk8s.io in namespace shop";
    member.doctor(&["--fix", "--yes"]).has(&["NearQuota"]).says(&[top]);
    member.put_all(reports(999).skip(135), 100_000);
    let keys = member.keys();
    member.doctor(&["--fix", "--yes"]).fails_with(&format!("the top consumer is {top}"));
    assert_eq!(member.keys(), keys);

    member.etcdctl(&["del", "--prefix", "/registry/wgpolicyk8s.io/policyreports/shop/"]);
    member.doctor(&["--fix", "--yes"]).has(&[]);
}

#[test]
#[ignore = "needs etcd; soak; heavy"]
fn unused_pages_are_freed_with_the_leader_last() {
    let cluster = Cluster::start(2, &[]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    leader.put_all(std::iter::repeat_n("churn".to_owned(), 120), 1_000_000);
    leader.etcdctl(&["compact", "--physical", &leader.status()["header"]["revision"].to_string()]);
    // Freed pages count as unused after the next commits.
    leader.under_load(|| {
        let is_freed =
            |it: &super::harness::Member| it.status()["dbSizeInUse"].as_u64() < Some(9_000_000);
        crate::keeper::common::wait_for("the compaction", String::new, || {
            cluster.members.iter().all(is_freed).then_some(())
        });
    });
    leader.doctor(&[]).has(&["UnusedPages"]);
    let report = leader.doctor(&["--fix", "--yes"]);
    let at = |line: String| report.has(&[]).says(&[&line]).text.find(&line);
    assert!(at(format!("Defragmenting {}", follower.name)) < at("Moving the leadership".into()));
    assert!(at("Moving the leadership".into()) < at(format!("Defragmenting {}", leader.name)));
}

#[test]
#[ignore = "needs etcd; soak; heavy"]
fn old_revisions_near_the_quota_are_compacted_also_from_another_machine() {
    let cluster = Cluster::start(1, &[QUOTA]);
    let member = &cluster.members[0];
    member.put_all(std::iter::repeat_n("/apisix/routes/1".to_owned(), 130), 100_000);
    member.etcdctl(&["defrag"]);
    let (keys, advice) = (member.keys(), ["--fix", "--auto-compaction-retention"]);
    member.doctor(&[]).has(&["NearQuota"]).says(&advice);
    let elsewhere =
        |args| doctor(&member.root.join("elsewhere"), args, &member.etcdctl_variables());
    elsewhere(&[]).has(&["NearQuota"]).says(&advice);
    elsewhere(&["--fix", "--yes"]).has(&[]);
    assert_eq!(member.keys(), keys);
}

#[test]
#[ignore = "needs etcd; soak; heavy"]
fn after_the_quota_was_raised_the_alarm_is_only_disarmed() {
    let mut cluster = Cluster::start(1, &["--quota-backend-bytes=4000000"]);
    let member = &mut cluster.members[0];
    member.put_all(std::iter::repeat("key".to_owned()), 100_000);
    member.stop();
    member.flags.push(QUOTA.into());
    member.start();
    member.etcdctl(&["get", "any"]);
    let report = member.doctor(&["--fix", "--yes"]);
    assert!(!report.has(&[]).says(&["Disarming"]).text.contains("Defragment"), "{}", report.text);
    member.etcdctl(&["get", "key", "--rev=2"]);
}

#[test]
#[ignore = "needs etcd; soak; heavy"]
fn the_alarm_of_a_stopped_etcd_is_read_from_its_database() {
    let mut cluster = Cluster::start(1, &["--quota-backend-bytes=4000000"]);
    let member = &mut cluster.members[0];
    member.put_all(reports(999), 100_000);
    // This commits the alarm to the file.
    member.etcdctl(&["defrag"]);
    member.stop();
    member.write_unit();
    let report = member.doctor(&["--fix", "--yes"]);
    report.has(&["NotRunning", "NoSpace"]).says(&["policyreports", "quota-backend-bytes"]);
}

#[test]
#[ignore = "needs etcd; soak; heavy"]
fn the_revision_for_a_compaction_includes_a_delete_that_a_follower_has_not_applied() {
    let cluster = Cluster::new(3, "http", &[]).with_peer_proxies().started();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let _lag = cluster.lag(follower, Duration::from_millis(400));
    leader.call(async |etcd| {
        let ahead = EtcdClient::like_etcdctl(&leader.url, None).await.unwrap();
        let behind = EtcdClient::like_etcdctl(&follower.url, None).await.unwrap();
        etcd.put("key", "value", None).await.unwrap();
        let deleted_at = etcd.delete("key", None).await.unwrap().header().unwrap().revision();

        let revision = current_revision(&[&ahead, &behind], Duration::from_secs(60)).await;
        assert_eq!(revision.unwrap(), Some(deleted_at));
    });
}
