//! Makes etcd purge the first file of its log, as it has on every member of some age.

use super::workload::Workload;
use super::{World, client};
use crate::poll::wait_for;

/// etcd begins a new file after 64 MB.
const PADDING_BYTES: usize = 256 << 10;
/// So many entries make sure that Raft has a snapshot in the new file.
const ENTRIES_AFTER_CUT: usize = 6;

impl World<'_> {
    pub(super) fn purge_logs(&mut self) {
        self.wait_for_recorder();
        self.cut_power();
        self.start_members_with(&["--snapshot-count=1"]);
        while self.running_members().any(|node| node.log_files().len() < 2) {
            Workload::pad_log(client(&self.members), PADDING_BYTES);
        }
        for _ in 0..ENTRIES_AFTER_CUT {
            Workload::pad_log(client(&self.members), 1);
        }
        self.read_new_states();

        // etcd purges when it starts, and then only every 30 s.
        self.kill_members();
        self.start_members();
        let is_purged = || self.running_members().all(|node| node.log_files().len() == 1);
        wait_for("the purge", String::new, || is_purged().then_some(()));
        for node in self.members.iter_mut().filter(|node| node.etcd.is_some()) {
            node.data.log_start = Some(node.data.reached);
        }
        self.resume_recorder();
        self.write_and_save();
    }
}
