//! Runs an operation, cuts the power in it, and checks what is left after each cut.

use std::ops::Range;
use std::process::Command;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use etcd_operator_types::Sha256;
use etcd_operator_witness::ledger::{Audit, Ledger};
use tokio::runtime::Runtime;

use super::files;
use crate::support::kubeadm::LIMIT;
use crate::support::{Fixture, KillOnDrop};

const POLL: Duration = Duration::from_millis(10);
/// Two cuts in a row may each hit a learner's first start. The operator then backs off for 15 min.
const STUCK: Duration = Duration::from_secs(1200);
/// The longest time from a change of a file to the cut, in milliseconds.
const LONGEST_DELAY: u64 = 300;
/// A restore raises the revision by more than this, and a round's writes by much less.
const REVISION_GAP: u64 = 100_000_000;

pub(super) struct Round<'a> {
    fixture: &'a Fixture,
    seed: u64,
    pub(super) cuts_left: u64,
    /// Runs the ledger's writer.
    runtime: Runtime,
    ledger: Arc<Ledger>,
    /// The revisions of the writes that the restore is meant to undo.
    undone: Range<u64>,
}

impl<'a> Round<'a> {
    pub(super) fn new(fixture: &'a Fixture, seed: u64, cuts: u64) -> Self {
        fixture.bed.use_loop_disks().unwrap();
        fixture.bed.wait_api().unwrap();
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
        let ledger = Arc::new(Ledger::new(&fixture.bed.layout.kubeconfig()).unwrap());
        runtime.spawn(Arc::clone(&ledger).write());
        Self { fixture, seed, cuts_left: cuts, runtime, ledger, undone: 0..0 }
    }

    /// Allows one restore to undo the writes from now until that restore.
    pub(super) fn allow_a_restore_to_now(&mut self) {
        let now = self.audit().revision;
        self.undone = now + 1..now + REVISION_GAP;
    }

    /// Runs an operation, which is over when each of its commands has succeeded.
    ///
    /// An operation mostly waits, so a moment is not a time but a number of changes of our files.
    /// `span` is the most changes on one node before the first cut. The last cut follows the end of
    /// the operation, because what was reported as done must last too.
    pub(super) fn run(&mut self, operation: &str, span: u64, mut commands: &mut [Command]) {
        let span = span * u64::from(self.fixture.bed.options().nodes);
        for number in 0.. {
            // A cold start changes files too, which must not keep the operation from its end.
            let span = span + 2 * number;
            let draw =
                |what: &str, below| self.draw(&format!("{operation} {number} {what}"), below);
            let moment = if self.cuts_left > 0 { 1 + draw("changes", span) } else { u64::MAX };
            let delay = Duration::from_millis(draw("delay", LONGEST_DELAY));
            let (running, changes) = self.advance(&mut commands, moment);
            if self.cuts_left > 0 {
                sleep(delay);
                let end = if commands.is_empty() { ", at its end" } else { "" };
                println!("== cut in the {operation}, {delay:?} after change {changes}{end}");
                self.cut(running);
            }
            if commands.is_empty() {
                break;
            }
        }
        let _ = self.fixture.agreed_cluster();
        self.assert_nothing_lost();
    }

    /// Runs and repeats the commands, and drops those that have succeeded, until none is left or
    /// the files have changed `moment` times. Returns the one that runs, and the number of changes.
    fn advance(&self, commands: &mut &mut [Command], moment: u64) -> (Option<KillOnDrop>, u64) {
        let (started, mut changes) = (Instant::now(), 0);
        let (mut running, mut stamps) = (None, files::stamps(self.fixture));
        while let Some(command) = commands.first_mut().filter(|_| changes < moment) {
            assert!(started.elapsed() < STUCK, "{command:?} is stuck; {}", self.fixture.explain());
            let child = running.get_or_insert_with(|| KillOnDrop(command.spawn().unwrap()));
            if let Some(status) = child.0.try_wait().unwrap() {
                running = None;
                if status.success() {
                    commands.split_off_first_mut();
                } else {
                    sleep(Duration::from_secs(1));
                }
            }
            sleep(POLL);
            let before = std::mem::replace(&mut stamps, files::stamps(self.fixture));
            changes += u64::from(stamps != before);
        }
        (running, changes)
    }

    fn cut(&mut self, command: Option<KillOnDrop>) {
        let (bed, nodes) = (&self.fixture.bed, self.fixture.bed.options().all());
        bed.power_cut(&nodes).unwrap();
        drop(command);
        self.cuts_left -= 1;
        assert_eq!(files::torn(self.fixture), [""; 0], "files are torn");
        bed.start(&nodes).unwrap();
        let took = bed.wait_api().unwrap();
        let writes = self.assert_nothing_lost();
        println!("== the API is back after {took:.1?}; {writes} writes were checked");
    }

    /// Returns the number of acknowledged writes.
    fn assert_nothing_lost(&self) -> usize {
        let Audit { revision, acknowledged, mut missing } = self.audit();
        if revision >= self.undone.end {
            missing.retain(|write| !self.undone.contains(write));
        }
        assert_eq!(missing, [0; 0], "acknowledged writes are lost at revision {revision}");
        acknowledged
    }

    fn audit(&self) -> Audit {
        let mut audit = None;
        self.fixture.until("the API lists the writes", LIMIT, || {
            audit = self.runtime.block_on(self.ledger.audit());
            audit.as_ref().is_some_and(|audit| audit.acknowledged > 0)
        });
        audit.unwrap()
    }

    /// A number that depends only on the seed and on what it is for.
    fn draw(&self, purpose: &str, below: u64) -> u64 {
        let hash = Sha256::digest(format!("{} {purpose}", self.seed));
        u64::from_le_bytes(hash[..8].try_into().unwrap()) % below
    }
}
