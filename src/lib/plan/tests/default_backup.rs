//! Which clusters get the default backup.

use etcd_operator_types::DefaultBackupPhase::{self, Created, Pending};

use super::*;
use crate::Decision;
use crate::backup::default::{Action, Facts, decide};

pub(super) fn action(
    o: &Observed,
    wanted: Option<bool>,
    recorded: Option<DefaultBackupPhase>,
) -> Action {
    decide(Facts { wanted, recorded, is_restored: false }, o, &Decision::of(o))
}

#[test]
fn a_pivot_gets_it_at_its_end_and_only_once() {
    assert_eq!(action(&before_the_first_change(3, 3), None, None), Action::RecordPending);
    assert_eq!(
        action(&ready(3), None, None),
        Action::RecordPending,
        "it is first seen during the pivot"
    );
    assert_eq!(action(&ready(3), None, Some(Pending)), Action::RecordPending);
    assert_eq!(action(&after_the_pivot(3), None, Some(Pending)), Action::Create);
    for wanted in [None, Some(true), Some(false)] {
        assert_eq!(action(&after_the_pivot(3), wanted, Some(Created)), Action::Keep);
    }
}

#[test]
fn the_spec_declines_it_until_the_end() {
    assert_eq!(action(&before_the_first_change(3, 3), Some(false), None), Action::Decline);
    assert_eq!(action(&after_the_pivot(3), Some(false), Some(Pending)), Action::Decline);
}

#[test]
fn an_existing_cluster_gets_it_only_on_request() {
    let mut o = after_the_pivot(3);
    assert_eq!(action(&o, None, None), Action::Keep);
    assert_eq!(action(&o, Some(true), None), Action::Create);
    o.spec.size = 5;
    assert_eq!(action(&o, None, None), Action::Keep, "scaling assigns seats too");
    let mut o = ready(3);
    o.spec.skip_boot_removal = true;
    assert_eq!(action(&o, None, None), Action::Keep);

    let o = before_the_first_change(3, 3);
    let restored = Facts { wanted: None, recorded: None, is_restored: true };
    assert_eq!(decide(restored, &o, &Decision::of(&o)), Action::Keep);
}
