use super::*;
use crate::tests::{NOW, assert_contains, secs};

fn unclear(evidence: &Evidence) -> Option<String> {
    let Kind::Unclear { why } = Kind::of(evidence) else { return None };
    Some(why)
}

fn claim(name: &str, created: u64, standing: Standing) -> Claim {
    Claim {
        namespace: "ns".into(),
        name: name.into(),
        created: Some(NOW + secs(created)),
        standing,
    }
}

#[test]
fn what_may_be_the_datastore_is_never_taken_for_a_standalone_cluster() {
    let new = Evidence::default;
    let started = || Evidence { has_cluster_id: true, has_started: true, ..new() };
    let running =
        || vec![NodeEvidence { is_running: true, has_pod: true, ..NodeEvidence::default() }];
    for (evidence, kind) in [
        (new(), Kind::Standalone),
        (Evidence { is_self_hosted: true, ..new() }, Kind::Datastore),
        (Evidence { has_boot_member: true, ..new() }, Kind::Datastore),
        (Evidence { seat_port: Some(2379), ..new() }, Kind::Datastore),
        (started(), Kind::Datastore),
        (Evidence { has_first_port: true, nodes: running(), ..started() }, Kind::Standalone),
        // A part of the status was lost.
        (Evidence { seat_port: Some(22_379), nodes: running(), ..started() }, Kind::Standalone),
    ] {
        assert_eq!(Kind::of(&evidence), kind, "{evidence:?}");
    }
}

#[test]
fn an_etcd_of_an_earlier_cluster_makes_the_kind_unclear() {
    let empty = || NodeEvidence { name: "cp1".into(), ..NodeEvidence::default() };
    let seated = || NodeEvidence { is_seated: true, has_pod: true, ..empty() };
    let on = |node| Evidence { nodes: vec![node], ..Evidence::default() };
    for node in [empty(), seated(), NodeEvidence { knows_later_order: true, ..empty() }] {
        assert_eq!(Kind::of(&on(node)), Kind::Standalone);
    }
    for node in [
        NodeEvidence { has_pod: true, ..empty() },
        NodeEvidence { is_running: true, ..empty() },
        NodeEvidence { is_running: true, ..seated() },
        NodeEvidence { knows_later_order: true, ..seated() },
    ] {
        assert_contains(unclear(&on(node.clone())), "node cp1");
        assert_contains(unclear(&on(node)), "spec.selfHosted");
    }
    assert_contains(
        unclear(&Evidence { foreign_member: Some("c-cp1".into()), ..on(empty()) }),
        "EtcdMember c-cp1",
    );
}

#[test]
fn a_standalone_cluster_is_managed_only_if_that_is_allowed() {
    assert!(Kind::Datastore.is_managed(Standalones::Disabled));
    assert!(Kind::Standalone.is_managed(Standalones::Allowed));
    assert!(!Kind::Standalone.is_managed(Standalones::Disabled));
    assert!(!Kind::Unclear { why: String::new() }.is_managed(Standalones::Allowed));
}

#[test]
fn the_datastore_is_the_claim_that_has_come_furthest_or_the_oldest() {
    let new = Standing::default();
    let (running, pivoted) =
        (Standing { is_running: true, ..new }, Standing { has_pivoted: true, ..new });
    for (older, newer, expected) in [(new, new, "b"), (new, running, "a"), (running, pivoted, "a")]
    {
        let claims = [claim("a", 2, newer), claim("b", 1, older)];
        assert_eq!(winner(&claims).map(|claim| claim.name.as_str()), Some(expected));
    }
    assert!(winner(&[]).is_none());
    assert!(claim("a", 1, new).counts_in("ns") && claim("a", 1, running).counts_in("other"));
    assert!(!claim("a", 1, new).counts_in("other"));

    assert_eq!(duplicate("ns", "a", &[claim("a", 1, new)]), None);
    assert_contains(duplicate("ns", "b", &[claim("a", 1, new)]), "delete either ns/a");
    assert_contains(
        duplicate("other", "a", &[claim("a", 1, running)]),
        "only one; delete this one",
    );
}
