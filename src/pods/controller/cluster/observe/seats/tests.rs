use std::time::Duration;

use etcd_operator_api::member::Role;
use etcd_operator_plan::membership::confirm::Nonce;
use serde_json::json;

use super::*;
use crate::cluster::testing::{self, answer, listed, member, reading, seated, state, view};

#[test]
fn a_new_address_ends_the_backoff_and_moves_a_learner_that_has_not_started() {
    let observe = |address: &str, learner_name: &str| {
        let cp1 = testing::node("cp1", &[address]);
        let mut view = view(vec![cp1.clone()]);
        let mut member = seated("etcd:v3.6.16", json!({}));
        (member.spec.evictions, member.spec.evicted) = (3, Some(view.now.to_string()));
        let peer_urls = vec!["https://10.0.0.7:22380".into()];
        let name = learner_name.into();
        view.etcd = reading(vec![Listed { name, peer_urls, is_learner: true, ..listed(7, None) }]);
        view.members.push(member.clone());
        let has_moved = super::address(&view, &state().membership, &member) != Address::Right;
        (node(&view, &cp1).evictions, has_moved)
    };
    assert_eq!(observe("10.0.0.7", ""), (3, false));
    assert_eq!(observe("10.0.0.8", ""), (0, true));
    assert_eq!(observe("10.0.0.8", "cp1-1"), (0, false), "the Node alone may be wrong");
}

#[test]
fn the_status_does_not_tell_for_how_long_a_member_has_been_up() {
    let (mut view, mut state) = (view(Vec::new()), state());
    view.etcd = reading(vec![listed(7, Some(answer()))]);
    let recorded = json!({
        "id": MemberId(7).to_string(), "role": "Voter", "healthy": true,
        "lastTransitionTime": "2020-01-01T00:00:00Z",
    });
    view.status.member_states = vec![serde_json::from_value(recorded).unwrap()];
    let member = seated("etcd:v3.6.16", json!({}));
    assert_eq!(seat(&view, &state.health, &state.membership, &member, None).up_since, None);
    state.health.note(view.reading().unwrap(), view.now, Duration::ZERO);
    assert_eq!(
        seat(&view, &state.health, &state.membership, &member, None).up_since,
        Some(view.now)
    );
}

#[test]
fn a_former_copy_counts_as_history_of_its_node() {
    let mut view = view(Vec::new());
    let now = view.now.to_string();
    let window = json!({"from": now, "until": now, "firstRevision": 11, "lastRevision": 30});
    let copy = json!({
        "name": "default", "node": "cp1", "path": "/b", "time": now, "reason": "RecorderMoved",
        "windows": [window],
    });
    let request = json!({"name": "default", "windowSeconds": 600, "clusterUID": ""});
    let mut recorder = member(Role::Member, json!({}));
    recorder.spec.node_name = "cp2".into();
    recorder.spec.recordings.push(serde_json::from_value(request).unwrap());
    view.members = vec![seated("etcd:v3.6.16", json!({"recordings": [copy]})), recorder];
    assert_eq!(["cp1", "cp2"].map(|node| recorded_revisions(&view, node)), [20, 0]);
}

#[test]
fn a_loss_of_data_counts_once_the_agent_has_confirmed_it_for_that_member() {
    let refused = |reason: &str| {
        let keeper = json!({
            "phase": "Refused", "reason": reason, "orderSequence": 1, "etcdVersion": "3.6.16",
        });
        let mut member = seated("etcd:v3.6.16", json!({"keeper": keeper, "observedNonce": "new"}));
        member.spec.certificates = serde_json::from_value(json!({"ca": "", "client": ""})).unwrap();
        member.spec.nonce = "new".into();
        member
    };
    let counts = |state: &crate::state::ClusterState, reason| {
        matches!(
            keeper(&view(Vec::new()), &state.membership, &refused(reason)),
            KeeperView::Refused { .. }
        )
    };
    let mut state = state();
    assert!(counts(&state, "ArchiveFull"), "nothing is removed for this reason");
    assert!(!counts(&state, "DataLost"));
    for (id, expected) in [(MemberId(8), false), (MemberId(7), true)] {
        state.membership.data_loss.asked(id, "old".into());
        assert!(!counts(&state, "DataLost"));
        state.membership.data_loss.update(&[(id, Nonce { value: "new", is_echoed: true })]);
        assert_eq!(counts(&state, "DataLost"), expected);
    }
}

#[test]
fn a_keeper_is_outdated_only_where_its_agent_has_the_controllers_binary() {
    use KeeperBinary::{Current, Outdated, Refused, Unknown, Upgrading};
    let seen = |running: Option<&str>, agent: Option<&str>, upgrade: Option<(&str, &str)>| {
        let upgrade = upgrade.map(|(to, step)| json!({"to": to, "step": step, "message": "why"}));
        let keeper = json!({"phase": "Running", "binary": running, "handOver": upgrade});
        keeper_binary(
            &member(Role::Member, json!({"offers": agent, "keeper": keeper})),
            Some("own"),
        )
    };
    let (own, old, new) = (Some("own"), Some("old"), Some("new"));
    assert_eq!(seen(own, own, None), Current);
    assert_eq!(seen(own, own, Some(("own", "Done"))), Current);
    assert_eq!(seen(old, own, None), Outdated);
    assert_eq!(seen(None, own, None), Unknown);
    assert_eq!(seen(old, new, None), Unknown);
    assert_eq!(seen(old, None, None), Unknown);
    // Upgrades run one at a time, whichever binary they lead to.
    for step in ["Begun", "Proving"] {
        assert_eq!(seen(own, own, Some(("own", step))), Upgrading);
        assert_eq!(seen(new, own, Some(("new", step))), Upgrading);
    }
    assert_eq!(seen(old, own, Some(("own", "Refused"))), Refused { message: "why".into() });
    assert_eq!(seen(old, own, Some(("other", "Refused"))), Outdated);
    assert_eq!(keeper_binary(&member(Role::Member, json!({})), None), Unknown);
}

#[test]
fn a_skipped_release_holds_the_keeper_and_the_relays_until_it_is_allowed() {
    let upgrades = |keeper_version: &str, overruled: &str| {
        let status = json!({
            "offers": "own",
            "keeper": {"phase": "Running", "binary": "old", "version": keeper_version},
            "relay": {"endpoint": "https://127.0.0.1:22479", "healthy": true, "binary": "old"},
        });
        let member = seated("etcd:v3.6.16", status);
        let ready = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        let node = serde_json::from_value(json!({"metadata": {"name": "cp1"}, "status": ready}));
        let (mut view, state) = (view(vec![node.unwrap()]), state());
        view.members.push(member.clone());
        let annotation = etcd_operator_types::names::OVERRULE;
        view.cluster.annotations_mut().insert(annotation.into(), overruled.into());
        let keeper = seat(&view, &state.health, &state.membership, &member, Some("own")).binary;
        (keeper, crate::cluster::observe::relays::next_upgrade(&view, Some("own")))
    };
    let both = (KeeperBinary::Outdated, Some(NodeName("cp1".into())));
    let neither = (KeeperBinary::TooOld(MinorVersion(0, 5)), None);
    assert_eq!(upgrades(env!("CARGO_PKG_VERSION"), ""), both);
    assert_eq!(upgrades("0.5.0", ""), neither);
    assert_eq!(upgrades("0.5.0", "ToleranceTooLow"), neither);
    assert_eq!(upgrades("0.5.0", "ReleaseSkipped"), both);
}
