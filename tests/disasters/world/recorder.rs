//! The events of the continuous backup.

use std::cell::RefCell;

use super::World;
use super::author::Author;
use super::operator::OperatorRecorder;
use crate::journal::Violation;
use crate::poll::wait_for;
use crate::sandbox::{Process, entries};
use crate::sequence::{BackupDamage, Place, Writer};

/// `snapshot save` gives etcd a few seconds to answer its first requests, which may be too few on a
/// busy machine. A sequence starts it again at most so many times.
const SLOW_STARTS: usize = 10;
/// What `snapshot save` reports of an etcd that is slow, down, or killed during a request.
const UNREACHABLE: [&str; 3] = ["no response within", "Connection refused", "transport error"];

pub enum Recorder {
    Running(Running),
    /// It starts again with the members.
    Interrupted,
    Away,
}

/// A recorder that is killed when it is dropped.
pub enum Running {
    Command(Process),
    Operator(Box<OperatorRecorder>),
}

impl Running {
    pub fn log(&self) -> String {
        match self {
            Self::Command(process) => process.log(),
            Self::Operator(recorder) => format!("{:?}", recorder.status()),
        }
    }

    fn has_exited(&mut self) -> bool {
        match self {
            Self::Command(process) => process.has_exited(),
            Self::Operator(_) => false,
        }
    }
}

impl World<'_> {
    pub(super) fn is_recording(&self) -> bool {
        matches!(self.recorder, Recorder::Running(_))
    }

    pub(super) fn restart_recorder(&mut self) {
        self.interrupt_recorder();
        self.recorder = Recorder::Running(self.spawn_recorder(&self.author(Place::Continuous)));
        self.recorded_cluster_id = self.cluster_id;
        self.wait_for_recorder();
    }

    /// Restarts the recorder with changed settings, for which it must take a snapshot.
    pub(super) fn restart_recorder_for_snapshot(&mut self) {
        self.interrupt_recorder();
        let before = self.continuous.manifests();
        self.restart_recorder();
        let Recorder::Running(recorder) = &self.recorder else { return };
        let has_new = || (self.continuous.manifests() != before).then_some(());
        wait_for("a snapshot with the new settings", || recorder.log(), has_new);
    }

    pub(super) fn spawn_recorder(&self, author: &Author) -> Running {
        if author.writer != Writer::Command {
            return Running::Operator(Box::new(self.record_as_operator(author)));
        }
        let mut args = Vec::from(["snapshot", "save", "--continuous"].map(String::from));
        args.extend(self.save_args(author));
        Running::Command(self.sandbox.spawn(&crate::operator(), &args))
    }

    pub(super) fn resume_recorder(&mut self) {
        if matches!(self.recorder, Recorder::Interrupted) {
            self.restart_recorder();
        }
    }

    pub(super) fn interrupt_recorder(&mut self) {
        if self.is_recording() {
            self.recorder = Recorder::Interrupted;
        }
    }

    pub(super) fn dismiss_recorder(&mut self) {
        self.wait_for_recorder();
        self.recorder = Recorder::Away;
    }

    /// Waits until a running recorder has stored the newest state, and a snapshot that leads to it.
    pub(super) fn wait_for_recorder(&mut self) {
        if !self.is_serving() {
            return;
        }
        let Recorder::Running(recorder) = &mut self.recorder else { return };
        let recorder = RefCell::new(recorder);
        let dir = &self.continuous.dir;
        let context = || {
            let files = [entries(dir), entries(&dir.join("history"))];
            format!("{files:#?}\n{}", recorder.borrow().log())
        };
        let contents = wait_for("the recorder", context, || {
            let contents = self.continuous.contents(&self.truth);
            let has_arrived = contents.apparent.contains(&self.truth.newest());
            (has_arrived || recorder.borrow_mut().has_exited()).then_some(contents)
        });
        self.recorded.extend(contents.restorable);
        let recorder = recorder.into_inner();
        if !recorder.has_exited() {
            return self.note_own_backup(Place::Continuous);
        }
        let log = recorder.log();
        // A service may exit when etcd gets another ID, because it is then started again.
        if self.recorded_cluster_id != self.cluster_id || self.excuse_slow_start(&log) {
            return self.restart_recorder();
        }
        self.journal.command("snapshot save", log);
        self.journal.violation(Violation::RecorderGaveUp, "the cluster is serving");
        self.recorder = Recorder::Away;
    }

    /// Returns whether there was a file to damage.
    pub(super) fn damage_backup(&mut self, damage: BackupDamage) -> bool {
        self.dismiss_recorder();
        let before = self.continuous.contents(&self.truth).restorable;
        let damaged = self.continuous.damage(damage, &self.truth, &mut self.random.split());
        let Some(file) = damaged else { return false };
        self.journal.event(format!("  of {}", file.file_name().unwrap().display()));
        let destroyed = &before - &self.continuous.contents(&self.truth).restorable;
        self.recorded = &self.recorded - &destroyed;
        true
    }

    /// Whether a failed command may be started again, because etcd has never responded. The next
    /// event may have killed etcd before or during the first request.
    pub(super) fn excuse_slow_start(&self, log: &str) -> bool {
        self.slow_starts.set(self.slow_starts.get() + 1);
        self.journal.count("failed start of snapshot save");
        let first_report = log.lines().find(|line| !line.starts_with("Warning: "));
        first_report.is_some_and(|line| line.starts_with("etcd-operator: "))
            && UNREACHABLE.iter().any(|symptom| log.contains(symptom))
            && self.slow_starts.get() <= SLOW_STARTS
    }
}
