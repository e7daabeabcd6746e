//! Notices that a keeper has written its state.

use std::path::PathBuf;
use std::time::Duration;

use etcd_operator_api::member::EtcdMemberSpec;
use etcd_operator_client::clock;
use etcd_operator_node::changes::Changes;
use etcd_operator_node::files::{Stamp, stamp};

use crate::agent::Agent;
use crate::mode::Mode;

const POLL: Duration = Duration::from_millis(100);

/// Follows the state file of one member, which is replaced as a whole.
#[derive(Default)]
pub(super) struct KeeperState {
    path: PathBuf,
    /// The file's version when it was last marked as seen.
    seen: Stamp,
    changes: Option<Changes>,
}

impl KeeperState {
    /// Takes the file's present version as known. Only the datastore's member gets a watch, because
    /// a node may have more standalone members than inotify allows.
    pub(super) fn mark_seen(&mut self, agent: &Agent, spec: &EtcdMemberSpec) {
        let paths = agent.args.paths(&spec.cluster_name);
        // The directory may have been created again, and the old watch then reports nothing.
        let renewed = self.changes.take().filter(|changes| changes.add(&paths.dir).is_ok());
        if Mode::of(spec).is_datastore && spec.seat.is_some() {
            self.changes = renewed.or_else(|| agent.host.watch(&paths.dir));
        }
        self.path = paths.state();
        self.seen = stamp(&self.path);
    }

    /// Whether a change is reported, and need not be polled for.
    pub(super) fn is_watched(&self) -> bool {
        self.changes.is_some()
    }

    /// Resolves once the file has another version than was seen.
    pub(super) async fn changed(&self) {
        loop {
            match &self.changes {
                Some(changes) if changes.next().await.is_ok() => {}
                Some(_) | None => clock::sleep(POLL).await,
            }
            if stamp(&self.path) != self.seen {
                return;
            }
        }
    }
}
