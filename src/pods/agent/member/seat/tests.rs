use etcd_operator_api::member::{Role, RunSpec};
use etcd_operator_node::contract::{Run, Upgrade, UpgradeStep};
use etcd_operator_types::{Sha256, hex};

use super::*;
use crate::problem::ProblemReason;
use crate::stored::write_manifest;
use crate::testing::{self, written_order};

/// Applies the seat with a new agent.
fn apply_seat(
    args: &AgentArgs,
    member: &EtcdMember,
    seat: &Seat,
    quorum: Option<&QuorumCheck>,
) -> Result<(), Problem> {
    apply(&testing::context(args.clone(), member.clone()), seat, Priority::NODE_CRITICAL, quorum)
}

#[test]
fn a_running_pod_is_replaced_only_after_a_successful_quorum_check() {
    let root = tempfile::tempdir().unwrap();
    let args = testing::node(root.path());
    let member = testing::member();
    let paths = args.paths(&member.spec.cluster_name);
    std::fs::create_dir_all(&paths.dir).unwrap();
    let mut seat = member.spec.seat.clone().unwrap();
    apply_seat(&args, &member, &seat, None).unwrap();
    let pod = || {
        std::fs::read_to_string(
            args.static_pods().join(format!("etcd-{}.yaml", member.spec.cluster_name)),
        )
        .unwrap()
    };
    let before = pod();
    files::write_json(
        &paths.state(),
        &State { phase: KeeperPhase::Running, ..State::default() },
        files::SECRET,
    )
    .unwrap();
    seat.pod.labels.insert("new".into(), "yes".into());
    seat.roll_out = Some(etcd_operator_api::member::RollOut {
        id: "pod-1-x".into(),
        overruled: false,
        before: None,
        cancelled: false,
    });
    for (answer, replaced) in
        [(None, false), (Some(Err("one of three is down")), false), (Some(Ok(())), true)]
    {
        let quorum = answer.map(|answer| QuorumCheck {
            result: answer.map_err(|why| RestartBlocked::NoQuorum(why.into())),
            at: clock::instant(),
        });
        let _ = apply_seat(&args, &member, &seat, quorum.as_ref());
        assert_eq!(pod() != before, replaced, "{answer:?}");
    }
}

#[test]
fn a_released_seat_keeps_its_pod_until_etcd_has_stopped() {
    let root = tempfile::tempdir().unwrap();
    let args = testing::args(root.path());
    std::fs::create_dir_all(&args.static_pod_path).unwrap();
    let mut member = testing::member();
    let paths = args.paths(&member.spec.cluster_name);
    std::fs::create_dir_all(&paths.dir).unwrap();
    let mut seat = member.spec.seat.clone().unwrap();
    write_manifest(&args, &member.spec.cluster_name, &seat, None, Replace::Idle).unwrap();
    order::write(&paths, member.spec.lineage, &seat).unwrap();
    let pod = args.static_pods().join(format!("etcd-{}.yaml", member.spec.cluster_name));

    member.spec.role = Role::Candidate;
    (seat.order.run, seat.order.sequence) = (RunSpec::Stop, seat.order.sequence + 1);
    member.spec.seat = Some(seat.clone());
    crate::validate::validate(&member).unwrap();
    for (phase, manifest_stays) in
        [(KeeperPhase::Running, true), (KeeperPhase::Draining, true), (KeeperPhase::Stopped, false)]
    {
        files::write_json(&paths.state(), &State { phase, ..State::default() }, files::SECRET)
            .unwrap();
        release(&args, &member, &seat).unwrap();
        assert_eq!(pod.exists(), manifest_stays, "{phase:?}");
        assert_eq!(written_order(&paths).run, Run::Stop);
    }
    // When the seat is assigned again, it gets the same pod.
    assert!(write_manifest(&args, &member.spec.cluster_name, &seat, None, Replace::Idle).unwrap());
}

#[test]
fn a_foreign_manifest_and_the_datastores_order_are_not_overwritten() {
    let root = tempfile::tempdir().unwrap();
    let args = testing::node(root.path());
    let mut member = testing::member();
    let paths = args.paths(&member.spec.cluster_name);
    std::fs::create_dir_all(&paths.dir).unwrap();
    let manifest = args.static_pods().join(format!("etcd-{}.yaml", member.spec.cluster_name));
    std::fs::write(&manifest, "kind: Pod").unwrap();
    let seat = member.spec.seat.clone().unwrap();
    let problem = apply_seat(&args, &member, &seat, None).unwrap_err();
    assert!(
        problem.reason == ProblemReason::NodeFiles && problem.message.contains("use another name"),
        "{problem:?}"
    );
    assert!(!paths.order().exists(), "no order is written");
    // The file also stays when the seat is released and an earlier order exists.
    order::write(&paths, member.spec.lineage, &seat).unwrap();
    member.spec.role = Role::Candidate;
    let mut released = seat.clone();
    (released.order.run, released.order.sequence) = (RunSpec::Stop, seat.order.sequence + 1);
    assert!(release(&args, &member, &released).is_err());
    assert_eq!(std::fs::read_to_string(&manifest).unwrap(), "kind: Pod");

    // Another cluster of the same name cannot replace the datastore's order, whatever its sequence.
    let mut reassigned = seat.clone();
    reassigned.order.sequence = released.order.sequence + 1;
    order::write(&paths, member.spec.lineage, &reassigned).unwrap();
    let mut other = seat.clone();
    (other.order.sequence, other.order.client_url) =
        (99, seat.order.client_url.replace(":2379", ":22379"));
    assert_ne!(other.order.client_url, seat.order.client_url);
    let problem = order::write(&paths, member.spec.lineage, &other).unwrap_err();
    assert!(problem.message.contains("the cluster's own datastore"), "{problem:?}");
    assert_eq!(written_order(&paths).etcd.client_url, seat.order.client_url);
}

#[test]
fn a_requested_keeper_binary_is_staged_and_never_replaces_the_running_one() {
    let root = tempfile::tempdir().unwrap();
    let args = testing::node(root.path());
    let paths = args.paths("kube-etcd");
    let (mut member, mut seat) = (testing::member(), testing::member().spec.seat.unwrap());
    let mut apply = |seat: &Seat, text: &str| {
        // Each call is a new agent, as after an upgrade.
        std::fs::write(&args.keeper_binary, text).unwrap();
        member.spec.seat = Some(seat.clone());
        crate::validate::validate(&member).unwrap();
        apply_seat(&args, &member, seat, None).unwrap();
    };
    let read = |path: std::path::PathBuf| std::fs::read_to_string(path).ok();
    let hash = |text: &str| hex(&Sha256::digest(text));
    std::fs::create_dir_all(&paths.dir).unwrap();
    apply(&seat, "one");
    assert_eq!((read(paths.keeper()).as_deref(), read(paths.keeper_next())), (Some("one"), None));
    // The requested binary is that of a newer agent, which has not been rolled out yet.
    (seat.keeper, seat.order.sequence) = (Some(hash("two")), 5);
    apply(&seat, "one");
    assert_eq!(
        (read(paths.keeper_next()), written_order(&paths).keeper),
        (None, seat.keeper.clone())
    );
    apply(&seat, "two");
    assert_eq!(
        (read(paths.keeper()).as_deref(), read(paths.keeper_next()).as_deref()),
        (Some("one"), Some("two"))
    );
    // A truncated or foreign file is replaced.
    std::fs::write(paths.keeper_next(), "tw").unwrap();
    apply(&seat, "two");
    assert_eq!(read(paths.keeper_next()).as_deref(), Some("two"));
    // Nothing is staged after the upgrade was refused or is done.
    let upgrade = Upgrade {
        to: hash("two"),
        step: UpgradeStep::Refused,
        message: String::new(),
        etcd: None,
        boot_id: String::new(),
    };
    let refused =
        State { upgrade: Some(upgrade), keeper_binary: Some(hash("one")), ..State::default() };
    let done = State { keeper_binary: Some(hash("two")), ..State::default() };
    for state in [refused, done] {
        std::fs::remove_file(paths.keeper_next()).unwrap();
        files::write_json(&paths.state(), &state, files::SECRET).unwrap();
        apply(&seat, "two");
        assert_eq!(read(paths.keeper_next()), None);
        std::fs::write(paths.keeper_next(), "").unwrap();
    }
    assert_eq!(read(paths.keeper()).as_deref(), Some("one"));
}

#[test]
fn the_node_has_a_member_while_its_manifest_exists_and_it_is_not_removed() {
    let root = tempfile::tempdir().unwrap();
    let args = testing::args(root.path());
    std::fs::create_dir_all(&args.static_pod_path).unwrap();
    let paths = args.paths("kube-etcd");
    std::fs::create_dir_all(&paths.dir).unwrap();
    let started = State {
        started_members: vec!["a".into(), "b".into()],
        phase: KeeperPhase::Waiting,
        ..State::default()
    };
    files::write_json(&paths.state(), &started, files::SECRET).unwrap();
    assert!(!has_member(&args, "kube-etcd"), "without a manifest it cannot start");
    write_manifest(&args, "kube-etcd", &testing::member().spec.seat.unwrap(), None, Replace::Idle)
        .unwrap();
    assert!(has_member(&args, "kube-etcd"));
    files::write_json(
        &paths.state(),
        &State { removed: vec!["b".into()], ..started },
        files::SECRET,
    )
    .unwrap();
    assert!(!has_member(&args, "kube-etcd"));
}
