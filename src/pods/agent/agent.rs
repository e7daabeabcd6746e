//! The state that all parts of the agent share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use etcd_operator_backup::Identities;
use etcd_operator_node::proc::mount_source;
use etcd_operator_types::names::KEYS_ROOT;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use crate::args::AgentArgs;
use crate::host::Host;
use crate::host::binary::BinaryHashes;

/// One running agent.
pub(crate) struct Agent {
    pub(crate) args: AgentArgs,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) hashes: BinaryHashes,
    /// Decrypts the keys of backups and of CAs that are passed to this process.
    pub(crate) key: Identities,
    /// The CAs' keys that were found intact, by ID. Parsing them in each reconcile would be too slow.
    pub(crate) checked_ca_keys: Mutex<BTreeMap<String, Vec<u8>>>,
    /// Where the directory of the keys was on the node when this agent started.
    pub(crate) keys_source: Option<String>,
    /// Serializes drains. A drain that is resumed at startup must not run beside the same one
    /// requested again through the API.
    pub(crate) drain_lock: tokio::sync::Mutex<()>,
    /// Serializes the backups and restore drills of all clusters, because each uses about 30 MiB of
    /// memory.
    pub(crate) backup_lock: tokio::sync::Mutex<()>,
    /// The clusters that have an EtcdMember of this node, once those have been listed.
    pub(crate) managed: watch::Sender<BTreeSet<String>>,
    tasks: Mutex<JoinSet<()>>,
}

impl Agent {
    pub(crate) fn new(args: AgentArgs, host: Arc<dyn Host>) -> Arc<Self> {
        let hashes = BinaryHashes::new(args.keeper_binary.clone());
        Arc::new(Self {
            keys_source: mount_source(&args.proc, KEYS_ROOT.as_ref()),
            args,
            host,
            hashes,
            key: Identities::generate(),
            checked_ca_keys: Mutex::default(),
            drain_lock: tokio::sync::Mutex::new(()),
            backup_lock: tokio::sync::Mutex::new(()),
            managed: watch::Sender::default(),
            tasks: Mutex::default(),
        })
    }

    /// Spawns a task that outlives the reconcile, and the worker, that started it.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        let mut tasks = self.tasks();
        while tasks.try_join_next().is_some() {}
        tasks.spawn(work)
    }

    fn tasks(&self) -> MutexGuard<'_, JoinSet<()>> {
        // A panic cannot leave the set half updated.
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Aborts an agent's tasks. They hold references to the agent, so it would never be dropped itself.
pub(crate) struct AbortTasksOnDrop(pub(crate) Arc<Agent>);

impl Drop for AbortTasksOnDrop {
    fn drop(&mut self) {
        self.0.tasks().abort_all();
    }
}
