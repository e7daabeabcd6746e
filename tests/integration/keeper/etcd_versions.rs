//! Rolling upgrades and downgrades between etcd's minor versions.

use std::path::Path;

use etcd_operator_etcd::client::{EtcdClient, Tls};
use etcd_operator_etcd::wal;
use etcd_operator_types::KeeperPhase;

use super::common::{Bed, Node, etcd_bin, other_etcd, wait_for};
use crate::wait::PATIENCE;

/// Restarts the pod with another image.
fn restart_with(node: &mut Node, etcd: &Path) {
    node.stop_keeper();
    node.etcd = etcd.to_owned();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Running, "Listed");
    node.wait_ready();
}

fn put(bed: &Bed, through: &Node, key: &str) {
    wait_for(
        "a write",
        || through.log(),
        || bed.try_etcdctl(&through.client(), &["put", key, "value"]).ok(),
    );
}

/// Writes this many keys. etcd 3.6 takes a snapshot after 10,000 writes.
fn put_many(node: &Node, count: u32) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (url, pki) = (node.client(), node.paths.pki());
    runtime.block_on(async move {
        let client =
            std::sync::Arc::new(EtcdClient::new(&url, &Tls::read(&pki).unwrap()).await.unwrap());
        let mut tasks = tokio::task::JoinSet::new();
        for n in 0..count {
            if tasks.len() >= 100 {
                tasks.join_next().await.unwrap().unwrap();
            }
            let client = client.clone();
            tasks.spawn(async move {
                client.put(&format!("many-{n}"), b"x".to_vec(), PATIENCE).await.unwrap()
            });
        }
        while let Some(done) = tasks.join_next().await {
            done.unwrap();
        }
    });
}

/// Asserts that each member has all keys.
fn assert_have_keys(bed: &Bed, nodes: &[Node], keys: &[String]) {
    for node in nodes {
        for key in keys {
            let read = bed.etcdctl(&node.client(), &["get", key]);
            assert_eq!(read["count"], 1, "{key} on {}: {read}", node.name);
        }
    }
}

fn versions(bed: &Bed, nodes: &[Node]) -> Vec<String> {
    let of = |node: &Node| {
        bed.etcdctl(&node.client(), &["endpoint", "status"])[0]["Status"]["version"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    nodes.iter().map(of).collect()
}

/// The storage version of each member.
fn storage_versions(nodes: &[Node]) -> Vec<String> {
    nodes.iter().map(|node| status(node).storage_version).collect()
}

fn status(node: &Node) -> etcd_operator_etcd::client::MemberStatus {
    client(node, async |client| client.status(PATIENCE).await.unwrap())
}

fn client<T>(node: &Node, act: impl AsyncFnOnce(EtcdClient) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client =
            EtcdClient::new(&node.client(), &Tls::read(&node.paths.pki()).unwrap()).await.unwrap();
        act(client).await
    })
}

/// During a downgrade etcd rejects a new member of the current version. The planner therefore
/// cancels the downgrade first.
fn assert_join_is_rejected(bed: &Bed, through: &Node, etcd: &Path) {
    let mut node = bed.node("cp4");
    node.etcd = etcd.to_owned();
    node.write_order();
    node.start_keeper();
    node.wait_state("its state", |s| s.etcd_version.is_some());
    let id = bed.add_learner(&through.client(), &node.order.etcd.peer_url);
    node.change_order(|order| {
        (order.member_id, order.cluster_id) = (Some(id.clone()), through.order.cluster_id.clone());
        order.peers = vec![through.client()];
    });
    node.wait_state("its refusal", |s| {
        s.message.contains("incompatible with current running cluster")
    });
    bed.remove(&through.client(), &id);
}

#[test]
#[ignore = "needs etcd, etcd 3.5 and etcd 3.7; soak; heavy"]
fn three_members_downgrade_from_3_7_to_3_6_to_3_5_once_etcd_has_converted_their_data() {
    let (new, middle, old) = (other_etcd("etcd-3.7"), etcd_bin("etcd"), other_etcd("etcd-3.5"));
    let bed = Bed::new();
    let mut nodes = bed.three_voters(&new);
    let mut keys = Vec::new();
    for (etcd, minor, before) in [(&middle, "3.6.0", "3.7.0"), (&old, "3.5.0", "3.6.0")] {
        let all_are = |nodes: &[Node], version: &str| {
            storage_versions(nodes).iter().all(|one| one == version).then_some(())
        };
        wait_for(
            "the version of the data",
            || format!("{:?}", storage_versions(&nodes)),
            || all_are(&nodes, before),
        );
        // etcd cannot downgrade by two minor versions at once.
        client(&nodes[0], async |client| client.enable_downgrade("3.4.0").await.unwrap_err());
        client(&nodes[0], async |client| client.enable_downgrade(minor).await.unwrap());
        assert_eq!(status(&nodes[1]).downgrade.as_deref(), Some(minor));
        // A second controller, which has not seen the downgrade yet, gets an error.
        client(&nodes[1], async |client| client.enable_downgrade(minor).await.unwrap_err());
        // Cancel the downgrade, and start it again.
        client(&nodes[0], async |client| client.cancel_downgrade().await.unwrap());
        wait_for("no downgrade", String::new, || {
            status(&nodes[2]).downgrade.is_none().then_some(())
        });
        wait_for(
            "the version of the data",
            || format!("{:?}", storage_versions(&nodes)),
            || all_are(&nodes, before),
        );
        client(&nodes[0], async |client| client.enable_downgrade(minor).await.unwrap());
        wait_for(
            "the conversion",
            || format!("{:?}", storage_versions(&nodes)),
            || all_are(&nodes, minor),
        );
        if minor == "3.6.0" {
            assert_join_is_rejected(&bed, &nodes[0], &new);
        }
        for n in [1, 2, 0] {
            restart_with(&mut nodes[n], etcd);
            // A member can return to the newer version while others still run it.
            if n == 2 {
                restart_with(&mut nodes[n], if minor == "3.6.0" { &new } else { &middle });
                restart_with(&mut nodes[n], etcd);
            }
            let key = format!("key-{}", keys.len());
            put(&bed, &nodes[(n + 1) % 3], &key);
            keys.push(key);
            assert_have_keys(&bed, &nodes, &keys);
        }
        assert!(versions(&bed, &nodes).iter().all(|version| version.starts_with(&minor[..3])));
        // etcd finishes the downgrade on its own.
        wait_for("the end of the downgrade", String::new, || {
            nodes.iter().all(|node| status(node).downgrade.is_none()).then_some(())
        });
    }
}

#[test]
#[ignore = "needs etcd, etcd 3.5 and etcd 3.7; soak; heavy"]
fn three_members_upgrade_from_3_5_to_3_7_and_roll_back_before_the_cluster_version_rises() {
    let (old, middle, new) = (other_etcd("etcd-3.5"), etcd_bin("etcd"), other_etcd("etcd-3.7"));
    let bed = Bed::new();
    let mut nodes = bed.three_voters(&old);
    // Each version must know all flags that `spec.etcd.extraArgs` allows.
    let extra_args = [
        ("auto-compaction-mode", "revision"),
        ("auto-compaction-retention", "100000"),
        (
            "cipher-suites",
            "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
        ),
        ("enable-pprof", "true"),
        ("log-level", "debug"),
        ("metrics", "extensive"),
        ("tls-min-version", "TLS1.2"),
    ];
    for node in &mut nodes {
        node.change_order(|order| {
            order.etcd.extra_args =
                extra_args.map(|(flag, value)| (flag.into(), value.into())).into()
        });
    }
    let mut keys = Vec::new();
    let mut step = |bed: &Bed, nodes: &mut [Node], n: usize, etcd: &Path| {
        restart_with(&mut nodes[n], etcd);
        let key = format!("key-{}", keys.len());
        put(bed, &nodes[(n + 1) % 3], &key);
        keys.push(key);
        assert_have_keys(bed, nodes, &keys);
    };
    // Two members are upgraded and rolled back. The third has kept the cluster version at 3.5.
    for (n, etcd) in [(1, &middle), (2, &middle), (2, &old), (1, &old)] {
        step(&bed, &mut nodes, n, etcd);
    }
    assert!(versions(&bed, &nodes).iter().all(|version| version.starts_with("3.5.")));
    let are_free_of_v2 = |nodes: &[Node]| {
        nodes.iter().all(|node| !wal::has_v2_requests(&node.data_dir().join("member/wal")).unwrap())
    };
    for (etcd, minor) in [(&middle, "3.6."), (&new, "3.7.")] {
        if minor == "3.7." {
            // 3.7 cannot read the v2 requests that 3.5 has written. A snapshot gets rid of them.
            assert!(!are_free_of_v2(&nodes), "no v2 request is left, so this case tests nothing");
            put_many(&nodes[0], 10_100);
            wait_for("a snapshot of each", String::new, || are_free_of_v2(&nodes).then_some(()));
            // A rollback is possible while the others run 3.6.
            step(&bed, &mut nodes, 1, &new);
            step(&bed, &mut nodes, 1, &middle);
        }
        for n in [1, 2, 0] {
            step(&bed, &mut nodes, n, etcd);
        }
        assert!(versions(&bed, &nodes).iter().all(|version| version.starts_with(minor)));
    }
    // etcd itself refuses the version change that the planner refuses.
    nodes[1].stop_keeper();
    nodes[1].etcd = old;
    nodes[1].start_keeper();
    nodes[1].wait_phase(KeeperPhase::Waiting, "EtcdExited");
}

#[test]
#[ignore = "needs etcd and etcd 3.5; soak; heavy"]
fn etcd_3_5_is_restarted_once_if_its_first_proposal_is_inside_its_snapshot() {
    restarts_a_learner_once(&other_etcd("etcd-3.5"));
}

#[test]
#[ignore = "needs etcd; soak; heavy"]
fn etcd_3_6_is_restarted_once_if_its_first_proposal_is_inside_its_snapshot() {
    restarts_a_learner_once(&etcd_bin("etcd"));
}

#[test]
#[ignore = "needs etcd and etcd 3.7; soak; heavy"]
fn etcd_3_7_is_restarted_once_if_its_first_proposal_is_inside_its_snapshot() {
    restarts_a_learner_once(&other_etcd("etcd-3.7"));
}

fn restarts_a_learner_once(etcd: &Path) {
    let bed = Bed::new();
    let mut first = bed.bootstrapped_with("cp1", etcd.to_owned());
    // The default of etcd 3.5 is ten times as high.
    first.stop_keeper();
    first.change_order(|order| order.etcd.snapshot_count = 10_000);
    first.start_keeper();
    first.wait_ready();
    // etcd keeps 5,000 entries for a member that is behind.
    put_many(&first, 10_100);
    // Whether the proposal reaches the leader before it takes the snapshot is a race.
    let was_restarted = (2..10).any(|number| {
        let node = bed.learner_with(&format!("cp{number}"), etcd, &first.client());
        let keys = bed.etcdctl(&node.client(), &["get", "many-10099", "--consistency=s"]);
        let restarts = node.log().matches("restarting the learner").count();
        assert!(keys["count"] == 1 && restarts <= 1, "{}", node.log());
        assert!(!node.log().contains("InitialCorruptCheck=true"), "{}", node.log());
        bed.remove(&first.client(), &node.member_id());
        restarts == 1
    });
    assert!(was_restarted && !first.log().contains("restarting the learner"));
}
