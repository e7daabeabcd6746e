//! What may happen to a cluster after its pivot.

use etcd_operator_model::{BootHost, Setup};
use etcd_operator_simulation::{After, BootIs, Case, Meanwhile, Outcome, Who, simulate};

use super::{crashes, failure, power_cuts, run_all, undisturbed};

/// Defines one test for each row of nodes, size before and change, so that each can be run on its
/// own.
macro_rules! changes {
    ($($(#[ignore = $why:literal])? $name:ident: $nodes:literal, $size:literal, $after:expr;)+) => {
        const CHANGES: &[(usize, u32, After)] = &[$(($nodes, $size, $after)),+];
        $(
            #[test]
            $(#[ignore = $why])?
            fn $name() {
                converges_despite_crashes($nodes, $size, $after);
            }
        )+
    };
}

changes! {
    #[ignore = "long"]
    scaled_out_despite_crashes: 3, 1, After::Scale(3);
    #[ignore = "long"]
    scaled_in_despite_crashes: 3, 3, After::Scale(1);
    #[ignore = "long"]
    settings_rolled_out_despite_crashes: 3, 3, After::Settings;
    #[ignore = "soak"]
    version_rolled_out_despite_crashes: 3, 3, After::Version;
    #[ignore = "soak"]
    bad_version_rolled_back_despite_crashes: 3, 3, After::BadVersion;
    #[ignore = "soak"]
    downgraded_despite_crashes: 3, 3, After::Downgrade(None);
    #[ignore = "soak"]
    replaced_with_its_node_despite_crashes: 4, 3, After::Gone(1);
    #[ignore = "long"]
    replaced_after_a_wipe_of_the_first_despite_crashes: 3, 3, After::Wipe(0);
    #[ignore = "soak"]
    replaced_after_a_wipe_of_the_last_despite_crashes: 3, 3, After::Wipe(2);
    #[ignore = "soak"]
    replaced_if_named_despite_crashes: 3, 3, After::Corrupt { node: 0, is_named: true };
    #[ignore = "soak"]
    replaced_if_unnamed_despite_crashes: 3, 3, After::Corrupt { node: 2, is_named: false };
    #[ignore = "soak"]
    one_full_despite_crashes: 3, 1, After::Full;
    #[ignore = "soak"]
    three_full_despite_crashes: 3, 3, After::Full;
    #[ignore = "soak"]
    readdressed_despite_crashes: 3, 3, After::Moved(2);
    #[ignore = "soak"]
    restored_to_no_members_despite_crashes: 3, 3, After::Restored { earlier_members: false };
    #[ignore = "soak"]
    restored_to_earlier_members_despite_crashes: 3, 3, After::Restored { earlier_members: true };
    #[ignore = "soak"]
    made_blank_despite_crashes: 3, 3, After::Blank;
}

fn converges_despite_crashes(nodes: usize, size: u32, after: After) {
    let base = Case { after, ..Case::of(Setup::of(nodes, size)) };
    let reference = simulate(&base);
    assert_eq!(failure(&reference), None, "{}", reference.log);
    // Writes may fail if a member dies with its connections, or the databases are full.
    let dies = matches!(
        after,
        After::Gone(_) | After::Wipe(_) | After::Corrupt { .. } | After::Full | After::Moved(_)
    );
    assert!(dies || reference.failed_writes == 0, "{}", reference.log);
    let mut cases = crashes(&reference, Who::Controller(0), &base);
    cases.extend(crashes(&reference, Who::Agent(2), &base));
    cases.extend(power_cuts(&reference, Who::Controller(0), &base));
    run_all(&format!("{after:?}, from {size}"), cases);
}

#[test]
#[ignore = "long"]
fn a_corrupt_member_is_removed_during_the_alarm_and_events_report_it() {
    for is_named in [true, false] {
        let outcome = simulate(&Case {
            after: After::Corrupt { node: 1, is_named },
            ..Case::of(Setup::of(3, 3))
        });
        assert_eq!(failure(&outcome), None, "{}", outcome.log);
        assert_eq!(
            outcome.members.iter().filter(|name| *name == "cp2-2").count(),
            1,
            "{:?}",
            outcome.members
        );
        for reason in ["RemoveCorrupt", "DisarmCorrupt"] {
            assert_eq!(
                outcome.events.iter().filter(|event| event.starts_with(reason)).count(),
                1,
                "{:?}",
                outcome.events
            );
        }
        let calls = &outcome.calls[&Who::Controller(0)];
        let count = |call: &str| calls.iter().filter(|one| *one == call).count();
        assert_eq!((count("MemberRemove"), count("Alarm")), (1, 1), "{calls:?}");
    }
}

#[test]
#[ignore = "long"]
fn full_databases_are_defragmented_one_at_a_time_and_events_report_it() {
    for two_controllers in [false, true] {
        let outcome =
            simulate(&Case { after: After::Full, two_controllers, ..Case::of(Setup::of(3, 3)) });
        assert_eq!(failure(&outcome), None, "{}", outcome.log);
        let events =
            |reason: &str| outcome.events.iter().filter(|event| event.starts_with(reason)).count();
        let counts = (events("Defragment"), events("DisarmNoSpace"));
        if two_controllers {
            // Only the one that disarms the alarm writes Events, and only for its own steps.
            let calls = outcome.calls.values().flatten().filter(|call| *call == "Defragment");
            assert!(calls.count() >= 3 && counts.1 >= 1, "{:?}", outcome.events);
        } else {
            assert_eq!(counts, (3, 1), "{:?}", outcome.events);
        }
    }
}

#[test]
#[ignore = "long"]
fn a_member_whose_node_has_another_address_keeps_its_identity() {
    for node in [1, 2] {
        let outcome = simulate(&Case { after: After::Moved(node), ..Case::of(Setup::of(3, 3)) });
        assert_eq!(failure(&outcome), None, "{}", outcome.log);
        assert_eq!(outcome.members, ["cp1-1", "cp2-1", "cp3-1"], "{}", outcome.log);
        let changes =
            |call: &&String| call.starts_with("Member") && !call.starts_with("MemberList");
        assert_eq!(
            outcome.calls[&Who::Controller(0)].iter().filter(changes).collect::<Vec<_>>(),
            ["MemberUpdate"]
        );
        assert_eq!(
            outcome.events.iter().filter(|event| event.starts_with("Readdress")).count(),
            1,
            "{:?}",
            outcome.events
        );
    }
}

#[test]
#[ignore = "long"]
fn a_member_that_was_retired_needlessly_is_replaced() {
    for node in [0, 2] {
        let outcome = simulate(&Case { after: After::Retired(node), ..Case::of(Setup::of(3, 3)) });
        assert_eq!(failure(&outcome), None, "{}", outcome.log);
        let name = format!("cp{}-2", node + 1);
        assert_eq!(
            outcome.members.iter().filter(|member| **member == name).count(),
            1,
            "{:?}",
            outcome.members
        );
    }
}

#[test]
#[ignore = "long"]
fn etcd_members_restored_from_a_backup_are_corrected_without_a_restart() {
    for after in [
        After::Restored { earlier_members: false },
        After::Restored { earlier_members: true },
        After::Blank,
    ] {
        let outcome = undisturbed(&Case { after, ..Case::of(Setup::of(3, 3)) });
        assert_eq!(outcome.members, ["cp1-1", "cp2-1", "cp3-1"], "{after:?}: {}", outcome.log);
        assert_eq!(outcome.etcd_restarts, 0, "{after:?}: {}", outcome.log);
    }
}

#[test]
#[ignore = "soak"]
fn a_recreated_etcd_cluster_finds_its_members_with_any_kind_of_boot_etcd() {
    for (boot, boot_is) in [
        (BootHost::Node(0), BootIs::Default),
        (BootHost::Node(0), BootIs::Process),
        (BootHost::Elsewhere, BootIs::Default),
        (BootHost::Elsewhere, BootIs::Process),
    ] {
        for after in [After::Recreated, After::AllRecreated] {
            let outcome = undisturbed(&Case {
                boot_is,
                after,
                ..Case::of(Setup { boot, ..Setup::of(3, 3) })
            });
            assert_eq!(
                outcome.members,
                ["cp1-1", "cp2-1", "cp3-1"],
                "{boot_is:?}, {after:?}: {}",
                outcome.log
            );
            assert_eq!(outcome.etcd_restarts, 0, "{boot_is:?}, {after:?}: {}", outcome.log);
        }
    }
}

#[test]
#[ignore = "soak"]
fn a_downgrade_that_is_disturbed_ends_with_members_that_can_read_their_data() {
    // The times cover before and after the conversion, and between two restarts, which without
    // relays are 150 s apart.
    for at in [3_000, 12_000, 20_000, 30_000, 100_000, 170_000, 300_000] {
        for what in [Meanwhile::Back, Meanwhile::Wipe(1), Meanwhile::Wipe(2)] {
            let outcome = simulate(&Case {
                after: After::Downgrade(Some((at, what))),
                ..Case::of(if at < 100_000 { Setup::of(3, 3) } else { Setup::direct(3, 3) })
            });
            assert_eq!(failure(&outcome), None, "{at} ms, {what:?}: {}", outcome.log);
        }
    }
    for node in 0..3 {
        let after = After::Downgrade(Some((0, Meanwhile::WipeInRestart(node))));
        let outcome = simulate(&Case { after, ..Case::of(Setup::of(3, 3)) });
        assert!(outcome.log.contains("WipeInRestart"), "{}", outcome.log);
        assert_eq!(failure(&outcome), None, "{after:?}: {}", outcome.log);
    }
}

#[test]
#[ignore = "long"]
fn a_backup_precedes_a_change_of_size_but_not_the_replacement_of_a_lost_member() {
    let first = |outcome: &Outcome, who: Who, call: &str| {
        let at = outcome.calls.get(&who)?.iter().position(|one| one == call)?;
        Some(outcome.times[&who][at])
    };
    for (size, after, call) in
        [(1, After::Scale(3), "MemberAdd"), (3, After::Scale(1), "MemberRemove")]
    {
        let outcome = undisturbed(&Case { after, ..Case::of(Setup::of(3, size)) });
        let backup = (0..3).find_map(|node| first(&outcome, Who::Agent(node), "?Snapshot"));
        let change = first(&outcome, Who::Controller(0), call);
        assert!(
            backup.is_some() && backup < change,
            "{after:?}: {backup:?}, {change:?}: {}",
            outcome.log
        );
    }
    // A backup that fails does not block the change.
    let outcome = undisturbed(&Case {
        after: After::Scale(3),
        full_disks: true,
        ..Case::of(Setup::of(3, 1))
    });
    assert!(
        (0..3).all(|node| first(&outcome, Who::Agent(node), "?Snapshot").is_none()),
        "{:?}",
        outcome.calls
    );
    let outcome = simulate(&Case { after: After::Wipe(1), ..Case::of(Setup::of(3, 3)) });
    assert_eq!(failure(&outcome), None, "{}", outcome.log);
    assert!(
        (0..3).all(|node| first(&outcome, Who::Agent(node), "?Snapshot").is_none()),
        "{:?}",
        outcome.calls
    );
}

#[test]
#[ignore = "soak"]
fn two_controllers_change_the_size_and_replace_members_together() {
    for &(nodes, size, after) in CHANGES {
        let outcome =
            simulate(&Case { after, two_controllers: true, ..Case::of(Setup::of(nodes, size)) });
        assert_eq!(failure(&outcome), None, "{after:?}: {}", outcome.log);
    }
}
