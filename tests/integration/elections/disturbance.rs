//! Runs a command against a member that lags, with or without elections.

use std::thread;
use std::time::Duration;

use etcd_operator_test_etcd::wait::{PATIENCE, until};
use etcd_operator_test_etcd::{Cluster, Member};

use super::{QUOTA, hand_over};
use crate::history::harness::State;

/// It also stretches an election from a few milliseconds to a time that calls run into.
const LAG: Duration = Duration::from_millis(100);
const FAILED_READS: &str = "etcd_server_read_indexes_failed_total";
/// etcd logs this when a linearizable read has waited for 500 ms.
const READ_WAITS: &str = "waiting for ReadIndex response took too long";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Leader {
    Stays,
    KeepsMoving,
}

/// Three members, which are disturbed only while a command runs.
pub struct Disturbed {
    pub cluster: Cluster,
    pub leader: Leader,
}

impl Disturbed {
    pub fn start(leader: Leader) -> Self {
        Self { cluster: Cluster::new(3, "https", &[QUOTA]).with_peer_proxies().started(), leader }
    }

    /// The member that the commands talk to.
    pub fn lagging(&self) -> &Member {
        &self.cluster.members[2]
    }

    /// Runs a command under the disturbance.
    pub fn run<T: Send>(&self, command: impl FnOnce() -> T + Send) -> T {
        thread::scope(|scope| self.disturb(scope.spawn(command)))
    }

    /// Like [`Self::run`], but the member lacks an acknowledged write until a read waits for it. If
    /// the leader moves, an election fails that read. Returns the state with the write.
    pub fn run_after_missed_write(&self, command: impl FnOnce() + Send) -> State {
        let first = &self.cluster.members[0];
        let lagging = self.lagging();
        self.cluster.move_leader(first);
        lagging.etcdctl(&["get", "any"]);
        let failed_reads = lagging.metric(FAILED_READS);

        let cut_off = self.cluster.lag(lagging, PATIENCE);
        assert_eq!(first.put_all(["missed".to_owned()], 4), 1);
        let state = State::of(first, 0);
        assert_eq!(lagging.status()["header"]["revision"], state.revision - 1);
        if self.leader == Leader::KeepsMoving {
            self.cluster.move_leader(&self.cluster.members[1]);
        }
        let waits = || lagging.log().matches(READ_WAITS).count();
        let earlier_waits = waits();
        thread::scope(|scope| {
            let running = scope.spawn(command);
            until("a read to wait", || waits() > earlier_waits || running.is_finished());
            drop(cut_off);
            self.disturb(running);
        });
        assert!(waits() > earlier_waits, "the command has not waited for the member");
        let has_failed_a_read = lagging.metric(FAILED_READS) > failed_reads;
        assert_eq!(has_failed_a_read, self.leader == Leader::KeepsMoving);
        state
    }

    fn disturb<T>(&self, running: thread::ScopedJoinHandle<'_, T>) -> T {
        let _lag = self.cluster.lag(self.lagging(), LAG);
        for successor in self.cluster.members.iter().cycle() {
            if self.leader == Leader::Stays || running.is_finished() {
                break;
            }
            // Each leader stays for two reads, so that a call can succeed on a machine of any speed.
            for _ in 0..2 {
                self.lagging().etcdctl(&["get", "any"]);
            }
            // `doctor --fix` moves the leader too.
            let leader = self.cluster.leader();
            if leader.name != successor.name {
                hand_over(leader, successor);
            }
        }
        running.join().unwrap()
    }
}
