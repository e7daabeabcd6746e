//! Finds the custom objects that a network or storage plugin keeps for each pod, such as the
//! allocation of its address. They are called *records* here. A *family* is a set of objects with
//! similar names.
//!
//! A pod cannot own an object that has no namespace, so nothing in such a record's metadata names
//! its pod. It lives as long as the pod does, and an accident that ends many pods takes as many
//! records. What gives it away is that one is deleted whenever a pod ends.
//!
//! Such deletions count as routine, so `history` hides them, and `undelete` does not bring back the
//! records of pods that are gone.

use std::collections::HashSet;
use std::time::Duration;

use etcd_operator_types::Timestamp;

use super::family::{Family, is_hash, words};
use super::turnover::Turnover;
use crate::change::{Deletion, LONGEST_PAUSE, are_close, elapsed};

/// The number of separate occasions on which a deletion must coincide with the end of a pod, before
/// that counts as a pattern.
const OCCASIONS: usize = 3;
/// With this many occasions, the records need not account for most pods that ended. It is enough
/// that nine in ten of the family's deletions coincide with the end of a pod.
const MANY_OCCASIONS: usize = 10;
const BETWEEN_OCCASIONS: Duration = Duration::from_secs(15);
const CONTAINER_ID_LENGTH: usize = 64;

/// The indexes of a family's deletions that the end of a pod explains. `owners` are the UIDs of the
/// objects that had dependents, and so are more than records.
pub(super) fn ended_with_pods(
    family: &Family<'_>,
    turnover: &Turnover<'_>,
    pod_ends: &[Timestamp],
    owners: &HashSet<&String>,
) -> Vec<usize> {
    let records = family.deletions.iter().copied().filter(|(_, deletion)| {
        let is_owner = deletion.meta.as_ref().is_some_and(|meta| owners.contains(&meta.uid));
        deletion.key.is_custom() && deletion.key.namespace.is_empty() && !is_owner
    });
    let paired = pair_with(pod_ends, records, |(_, deletion)| deletion.time);

    let mut occasions: Vec<_> = paired.iter().map(|(_, deletion)| deletion.time).collect();
    occasions.dedup_by(|next, kept| elapsed(*kept, *next) < BETWEEN_OCCASIONS);
    let is_repeated = occasions.len() >= OCCASIONS || turnover.is_steady();
    // On a busy cluster some pod ends at any time, so a few coincidences alone show nothing.
    let covers_most_pods = paired.len() * 2 >= pod_ends.len();
    let is_habit =
        occasions.len() >= MANY_OCCASIONS && paired.len() * 10 >= family.deletions.len() * 9;
    let follows_pods = is_repeated && covers_most_pods || is_habit;

    let explained =
        paired.into_iter().filter(|(_, deletion)| follows_pods || names_a_container(deletion));
    explained.map(|(index, _)| index).collect()
}

/// The changes that coincide with one of the events. Each event explains only one change. Both must
/// be in the order of their times.
pub(super) fn pair_with<T>(
    mut events: &[Timestamp],
    changes: impl Iterator<Item = T>,
    time_of: impl Fn(&T) -> Option<Timestamp>,
) -> Vec<T> {
    let mut paired = Vec::new();
    for change in changes {
        let Some(time) = time_of(&change) else { continue };
        let too_old = events.partition_point(|event| time.since(*event) > LONGEST_PAUSE);
        if let Some([event, later @ ..]) = events.get(too_old..)
            && are_close(Some(*event), Some(time))
        {
            events = later;
            paired.push(change);
        }
    }
    paired
}

/// Whether the name contains the ID of a pod's container: 64 hex digits. That is evidence enough,
/// even on a cluster where no other pod has ended.
fn names_a_container(deletion: &Deletion) -> bool {
    words(&deletion.key.name).any(|word| word.len() == CONTAINER_ID_LENGTH && is_hash(word))
}
