//! Judges `snapshot salvage`, without a backup and with each.

use super::Oracle;
use super::unused::Alert;
use crate::bbolt::Database;
use crate::journal::Violation;
use crate::random::Random;
use crate::sandbox::text;
use crate::world::backup::Backup;
use crate::world::commands::PARTIAL;
use crate::world::node::Node;

impl Oracle<'_> {
    pub(super) fn examine_salvages(&self, random: &mut Random) {
        let chosen = self.afflicted_member(random);
        for (index, node) in self.world.members.iter().enumerate() {
            if index == chosen || node.data.is_off {
                self.salvage(node, None);
                for backup in self.world.backups() {
                    self.salvage(node, Some(backup));
                }
            }
        }
    }

    fn salvage(&self, node: &Node, backup: Option<&Backup>) {
        let data_dir = node.data_dir();
        let out = self.world.sandbox.new_path("salvaged.db");
        let mut args = vec![text(&data_dir), text(&out), "--output=json"];
        args.extend(backup.iter().flat_map(|backup| ["--backup", &backup.address]));
        let answer = self.world.ask("snapshot salvage", &args);
        let backups = backup.as_slice();
        let held = self.newest_held(node, backups);

        if answer.is_success() {
            let named = answer.json()["revision"].as_i64().unwrap();
            if let Some(result) = self.identify(&Database::read(&out).keyspace(), Some(named)) {
                // A complete result lacks nothing that the member has served.
                let at_least = held.max(Some(node.data.reached));
                self.require_between(result, at_least, self.truth.newest());
            }
        } else if answer.code == Some(PARTIAL) {
            self.journal.count("partial salvage");
            self.require_partial_result(&Database::read(&out).keyspace(), held, backups);
            // To a member's files, a foreign cluster with a higher revision looks like a successor.
            let raises_doubt = |backup: &Backup| {
                self.may_lag_behind(node, backup)
                    || backup.has_rival()
                    || backup.foreign_revision > self.truth.revision(node.data.reached)
            };
            if !backup.is_some_and(raises_doubt) {
                self.forbid_refusal(self.salvageable(node, backups), Violation::NeedlessRefusal);
            }
        } else {
            let available = held.or(self.current_states(backups).next());
            match backup.filter(|_| answer.asks_for_history()) {
                Some(backup) => self.world.require_doubt(backup),
                None => self.forbid_refusal(available, Violation::NeedlessRefusal),
            }
            let names_step = answer.stderr.contains("backup");
            self.journal.require(names_step, Violation::NoWorkingStep, "only a backup can help");
            return;
        }
        if let Some(backup) = backup {
            let alert = if answer.is_success() { Alert::Missing } else { Alert::Raised };
            let found = Database::read(&out).keyspace();
            self.require_named_if_unused(node, backup, &found, &answer, alert);
            self.take_step_to(backup, &answer);
        }
    }
}
