//! Finds the deletions that Kubernetes has made because of others.
//!
//! The garbage collector deletes the dependents of an owner. A *container*, which is a namespace or
//! a CustomResourceDefinition, takes the objects in it. Only the order of revisions decides here, so
//! neither a clock nor an unrelated deletion changes the result.
//!
//! `undelete` brings back a named object with all that its deletion has caused. So a missed cause
//! leaves a dependent deleted, and a false one brings back what was deleted on purpose.

use std::collections::HashMap;

use crate::change::Deletion;
use crate::key::Key;

/// A deletion with its index in the list of all.
pub(crate) type Indexed<'a> = (usize, &'a Deletion);

/// For each deletion, the indexes of its direct causes. The deletions must be sorted by `began`.
pub(crate) fn causes(all: &[Deletion]) -> Vec<Vec<usize>> {
    let mut by_uid = HashMap::<&str, Vec<Indexed<'_>>>::new();
    let mut containers = HashMap::<&Key, Vec<Indexed<'_>>>::new();
    for (index, deletion) in all.iter().enumerate() {
        if let Some(meta) = &deletion.meta {
            by_uid.entry(&meta.uid).or_default().push((index, deletion));
        }
        if deletion.key.is_container() {
            containers.entry(&deletion.key).or_default().push((index, deletion));
        }
    }

    // For each deletion so far, the revision from which it was certain to happen.
    let mut certain_since = Vec::<i64>::new();
    let mut causes = Vec::new();
    for deletion in all {
        let deleted_owner = |uid: &String| last_begun_by(by_uid.get(uid.as_str())?, deletion.began);
        let owners: Vec<usize> =
            deletion.owners().iter().filter_map(deleted_owner).map(|(index, _)| index).collect();

        // An object that has lost all owners would have gone anyway. A container whose deletion
        // begins later is not its cause, even if it is quicker than the garbage collector.
        let last_owner = owners.iter().filter_map(|owner| certain_since.get(*owner)).max();
        let certain = match last_owner {
            Some(&revision) if owners.len() == deletion.owners().len() => revision,
            _ => deletion.began,
        };
        certain_since.push(certain);

        let own_containers = deletion.key.containers();
        let terminating = own_containers
            .iter()
            .filter_map(|key| last_begun_by(containers.get(key)?, certain))
            .filter(|(_, container)| container.was_under_way_at(deletion.began));
        causes.push(terminating.map(|(index, _)| index).chain(owners).collect());
    }
    causes
}

fn last_begun_by<'a>(deletions: &[Indexed<'a>], revision: i64) -> Option<Indexed<'a>> {
    deletions.iter().rfind(|(_, deletion)| deletion.began <= revision).copied()
}
