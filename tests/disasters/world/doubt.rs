//! When the user may be asked for a history. This follows from the events, and not from the files.
//!
//! | In a directory | The doubt |
//! |---|---|
//! | A foreign cluster writes | Begins |
//! | The first snapshot after a restore by hand that etcd's status does not show | Begins |
//! | The first snapshot after a restore by hand, beside a superseded copy with the same cluster ID | Begins, because that copy may have been restored again |
//! | The first snapshot with a cluster ID that a foreign cluster has used there | Begins |
//! | Otherwise, the first snapshot after a restore by the operator | Ends, unless the cluster has gone on beside another installation, which may be alive too |
//! | The same, if the backups have no UID at all and a foreign cluster has another cluster ID | Stays, because either of the two etcds may have been restored |
//! | A snapshot that supersedes the other candidates | Ends |
//! | A file is lost, which may be the one that has ended a doubt | Returns |

use std::collections::BTreeSet;

use super::World;
use super::backup::Backup;
use super::node::Node;
use crate::journal::Violation;
use crate::sequence::{Content, Place, Restore, Writer};

#[derive(Default)]
pub struct Doubt {
    is_open: bool,
    was_ever_open: bool,
    /// Whether another installation of Kubernetes has backups here that nothing has replaced.
    has_other_installation: bool,
    /// Whether the user's cluster has stored more since.
    has_neighbour: bool,
    /// The history and the cluster ID of the last snapshot of the user's cluster.
    last_saved: Option<(usize, u64)>,
    foreign_cluster_ids: BTreeSet<u64>,
    /// The IDs of the foreign clusters that were restored from a backup of the user's cluster.
    cluster_ids_of_copies: BTreeSet<u64>,
}

impl Doubt {
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    pub fn note_foreign_write(&mut self, cluster_id: u64) {
        self.foreign_cluster_ids.insert(cluster_id);
        self.begin();
    }

    pub fn note_copy(&mut self, cluster_id: u64) {
        self.cluster_ids_of_copies.insert(cluster_id);
    }

    pub fn note_other_installation(&mut self) {
        self.has_other_installation = true;
    }

    pub fn note_lost_file(&mut self) {
        self.is_open = self.was_ever_open;
    }

    pub fn settle(&mut self) {
        self.is_open = false;
        self.has_other_installation = false;
        self.has_neighbour = false;
    }

    fn begin(&mut self) {
        self.is_open = true;
        self.was_ever_open = true;
    }
}

impl World<'_> {
    /// The last command has asked for a history, or has told the user to supersede one.
    pub fn require_doubt(&self, backup: &Backup) {
        let why = "there is only one latest state";
        self.journal.require(backup.doubt.is_open, Violation::NeedlessQuestion, why);
    }

    /// The directory has just got a snapshot of the newest history, or had one already.
    pub(super) fn note_own_backup(&mut self, place: Place) {
        self.note_first_snapshot(place);
        let doubt = &mut self.backup_mut(place).doubt;
        doubt.has_neighbour |= doubt.has_other_installation;
    }

    fn note_first_snapshot(&mut self, place: Place) {
        let history = self.truth.newest_history();
        let cluster_id = self.cluster_id;
        let before = self.backup_mut(place).doubt.last_saved.replace((history, cluster_id));
        let Some((_, earlier_id)) = before.filter(|(earlier, _)| *earlier != history) else {
            return;
        };
        let is_by_hand =
            matches!(self.last_restore, Some(Restore::ByHand | Restore::ByHandWithBump));
        let is_hidden = is_by_hand && !self.running_members().all(shows_restore);
        if is_by_hand {
            let outcome = if is_hidden { "does not show" } else { "shows" };
            self.journal.count(format!("restore by hand that {outcome}"));
            self.journal.event(format!("  the restore {outcome} in {place:?}"));
        }
        let has_uid = self.writer != Writer::Command || self.content == Content::Kubernetes;
        let has_superseded = !self.backup(place).supersedes.is_empty();
        let doubt = &mut self.backup_mut(place).doubt;
        let may_be_superseded_copy =
            is_by_hand && has_superseded && doubt.cluster_ids_of_copies.contains(&cluster_id);
        let has_unrelated_etcd =
            !has_uid && doubt.foreign_cluster_ids.iter().any(|foreign| *foreign != earlier_id);
        let has_foreign_id =
            cluster_id != earlier_id && doubt.foreign_cluster_ids.contains(&cluster_id);
        if is_hidden || has_foreign_id || may_be_superseded_copy {
            doubt.begin();
        } else if !is_by_hand && !doubt.has_neighbour && !has_unrelated_etcd {
            doubt.settle();
        }
    }
}

/// Only a restored etcd has more revisions than log entries. That lead never grows, so a member that
/// has it now had it at each snapshot since the restore.
fn shows_restore(node: &Node) -> bool {
    let status = node.etcd.as_ref().unwrap().client.call(async |mut etcd| etcd.status().await);
    status.header().unwrap().revision().cast_unsigned() > status.raft_index()
}
