use super::*;
use crate::tests::{assert_contains, id};

const V5: MinorVersion = MinorVersion(3, 5);
const V6: MinorVersion = MinorVersion(3, 6);
const V7: MinorVersion = MinorVersion(3, 7);

fn member(binary: &str) -> MemberVersion {
    MemberVersion { id: id(1), binary: EtcdVersion::parse(binary), storage: None, downgrade: None }
}

fn refusal(running: &[&str], wanted: &str) -> Option<String> {
    skew(&running.iter().filter_map(|text| EtcdVersion::parse(text)).collect::<Vec<_>>(), wanted)
}

#[test]
fn the_version_may_change_by_one_minor_version() {
    let mixed = ["3.6.16", "3.5.33", "3.6.16"];
    let table: [(&[&str], &str); 13] = [
        (&["3.6.16"; 3], "3.6.17"),
        (&["3.6.17"; 2], "3.6.16"),
        (&["3.5.33"; 3], "3.6.16"),
        (&mixed, "3.6.17"),
        (&mixed, "3.5.33"),
        (&["3.6.16"; 3], "3.7.1"),
        (&["3.7.1", "3.7.1", "3.7.3"], "3.6.16"),
        (&["3.6.16"; 3], "3.5.33"),
        (&["3.5.21"], "3.5.26"),
        (&["3.5.32"], "3.6.16"),
        (&["3.6.11"], "3.7.1"),
        (&["3.6.16", "3.7.1"], "3.6.16"),
        (&[], "3.6.16"),
    ];
    for (running, wanted) in table {
        assert_eq!(refusal(running, wanted), None, "{running:?} to {wanted}");
    }
}

#[test]
fn any_other_change_is_refused_with_a_remedy() {
    assert_contains(refusal(&["3.5.33"; 3], "3.7.1"), "set spec.version to 3.6.x first");
    assert_contains(refusal(&["3.7.1", "3.5.33"], "3.7.1"), "3.6.x first");
    assert_contains(refusal(&["3.7.1"; 3], "3.5.33"), "set spec.version to 3.6.x");
    assert_contains(refusal(&["3.7.1", "3.6.16"], "3.5.33"), "set spec.version to 3.6.x first");
    assert_contains(refusal(&["3.6.16"; 3], "4.0.0"), "3.7.x first");
    assert_contains(refusal(&["3.5.31"; 3], "3.6.16"), "3.5.32 or a later patch release first");
    assert_contains(refusal(&["3.6.10"; 3], "3.7.1"), "3.6.11 or a later patch release first");
    assert_contains(refusal(&["3.5.33"; 3], "3.5.9"), "oldest");
    assert_contains(refusal(&["3.5.33"; 3], "latest"), "such as 3.6.16");
}

#[test]
fn data_is_readable_by_an_etcd_that_is_not_older_than_its_format() {
    let stored = |binary, storage, downgrade| MemberVersion {
        storage: Some(storage),
        downgrade,
        ..member(binary)
    };
    let pinning = [member("3.5.30")];
    assert!(stored("3.6.17", V6, None).is_readable_by(V6, &pinning));
    assert!(stored("3.6.17", V6, None).is_readable_by(V7, &pinning));
    for (downgrade, others, stays) in
        [(None, &[][..], false), (None, &pinning, true), (Some(V6), &[], true)]
    {
        assert!(!stored("3.7.1", V7, downgrade).is_readable_by(V6, others));
        assert_eq!(stored("3.7.1", V6, downgrade).is_readable_by(V6, others), stays);
    }
    assert!(!stored("3.7.1", V6, Some(V5)).is_readable_by(V6, &[]));
    assert!(!member("3.6.16").is_readable_by(V5, &pinning), "its format is unknown");
    assert!(member("3.5.30").is_readable_by(V5, &pinning));
    assert!(!member("").is_readable_by(V5, &pinning));
    assert!(is_pinned(V5, &pinning) && !is_pinned(V5, &[member("3.6.0")]));
}

#[test]
fn a_downgrade_is_wanted_only_if_every_target_is_the_wanted_version() {
    let to = |downgrade| MemberVersion { downgrade, ..member("3.7.1") };
    assert_eq!(downgrade(V6, &[to(None)]), Downgrade::None);
    assert_eq!(downgrade(V6, &[to(None), to(Some(V6))]), Downgrade::Wanted);
    assert_eq!(downgrade(V6, &[to(Some(V5)), to(Some(V6))]), Downgrade::Unwanted);
}

#[test]
fn a_member_is_rolled_back_only_if_the_previous_etcd_can_read_its_data() {
    assert!(may_roll_back(V6, V6, &[]));
    assert!(may_roll_back(V6, V5, &[member("3.5.33")]));
    assert!(may_roll_back(V5, V6, &[member("3.6.17"), member("3.5.33")]));
    assert!(!may_roll_back(V5, V6, &[member("3.6.17"), member("3.6.17")]));
    assert!(!may_roll_back(V5, V6, &[]));
}
