//! The events in which single snapshots of the user's cluster are stored.

use jiff::Timestamp;

use super::World;
use super::author::{Author, new_uid};
use super::recorder::Recorder;
use crate::sandbox::AMBIGUOUS;
use crate::sequence::{Clock, Place, Writer};
use crate::wait::until;

/// What a writer reports of a new snapshot.
pub struct Stored {
    pub file_name: String,
    /// Whether it says that another history may have the latest state.
    pub has_warning: bool,
}

impl World<'_> {
    /// Makes sure that a directory has the newest state.
    pub(super) fn back_up(&mut self, place: Place) {
        match place {
            Place::Nightly => self.take_nightly_backup(),
            Place::Continuous if self.is_recording() => self.wait_for_recorder(),
            Place::Continuous => self.restart_recorder(),
        }
    }

    pub(super) fn take_nightly_backup(&mut self) {
        self.save_own_snapshot(&self.author(Place::Nightly));
    }

    pub(super) fn run_second_writer(&mut self, place: Place, clock: Clock) {
        if place == Place::Nightly {
            self.take_nightly_backup();
        }
        self.write();
        // Only its time tells whether a snapshot is newer than files that have lost their manifest.
        let backup = self.backup_mut(place);
        let clock =
            if clock == Clock::Behind && backup.has_lost_files { Clock::Right } else { clock };
        backup.has_backdated_snapshot |= clock == Clock::Behind;
        // Only the library can be given another clock.
        let writer = if clock == Clock::Right { Writer::Command } else { Writer::External };
        self.save_own_snapshot(&Author {
            writer,
            backup_name: "second".into(),
            uid: new_uid(),
            supersedes: Vec::new(),
            clock,
            ..self.author(place)
        });
        self.write_and_save();
    }

    pub(super) fn create_backups_again(&mut self) {
        self.take_nightly_backup();
        self.wait_for_recorder();
        self.recorder = Recorder::Away;
        self.uid = new_uid();
        self.write();
        self.restart_recorder();
        self.take_nightly_backup();
        self.write_and_save();
    }

    fn save_own_snapshot(&mut self, author: &Author) {
        let stored = self.save_snapshot(author);
        self.note_own_backup(author.place);
        if stored.has_warning {
            self.require_doubt(self.backup(author.place));
        }
    }

    pub(super) fn save_snapshot(&self, author: &Author) -> Stored {
        // A manifest has whole seconds, and no real restore fits between two backups of one second.
        let second = Timestamp::now().as_second();
        until("the next second", || Timestamp::now().as_second() > second);
        if author.writer == Writer::Command {
            return self.save_with_command(author);
        }
        let taken = self.save_as_operator(author);
        self.journal.command("a run of an EtcdBackup", format!("{taken:?}"));
        let file_name = taken.path.rsplit('/').next().unwrap().into();
        Stored { file_name, has_warning: !taken.ambiguity.is_empty() }
    }

    fn save_with_command(&self, author: &Author) -> Stored {
        let mut args = self.save_args(author);
        args.push("--output=json".into());
        loop {
            let answer = self.ask("snapshot save", &args);
            if answer.is_success() {
                let file_name = answer.json()[0]["manifest"]["object"].as_str().unwrap().into();
                return Stored { file_name, has_warning: answer.stderr.contains(AMBIGUOUS) };
            }
            assert!(self.excuse_slow_start(&answer.stderr), "no backup was taken");
        }
    }
}
