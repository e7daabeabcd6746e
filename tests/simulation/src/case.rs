//! What a simulation case consists of, and its result.

use std::collections::BTreeMap;

use etcd_operator_model::relays::RelayFault;
use etcd_operator_model::{Ms, Setup, Violation};
use tokio::time::Instant;

use crate::calls::When;
use crate::versions::{BAD, EARLIER, LATER, VERSION};

/// One simulation.
#[derive(Clone, Debug, PartialEq)]
pub struct Case {
    /// The cluster.
    pub setup: Setup,
    /// The process whose call goes wrong.
    pub who: Who,
    /// Which of its calls, from 0.
    pub call: usize,
    /// What goes wrong then.
    pub fault: Fault,
    /// A second controller that leads as well.
    pub two_controllers: bool,
    /// The peer URL that boot etcd advertises instead of its node's address.
    pub boot_peer_url: Option<&'static str>,
    /// A node with a slow link: its index, the entries per second, and until when.
    pub slow: Option<(usize, u64, Ms)>,
    /// What is wrong with the last node's relay, from the start until after gRPC's longest backoff.
    pub relay_faults: &'static [RelayFault],
    /// What happens after the pivot. The fault then applies to the processes that start with it.
    pub after: After,
    /// How boot etcd runs.
    pub boot_is: BootIs,
    /// Whether it is a standalone cluster.
    pub standalone: bool,
    /// Whether no disk has space for a backup.
    pub full_disks: bool,
    /// What keeps the default backup from being created, until the pivot is complete.
    pub backup_obstacle: Option<BackupObstacle>,
}

/// Why the default backup cannot be created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupObstacle {
    /// An EtcdBackup of another cluster has its name.
    NameTaken,
    /// The API refuses it with 403 and this message.
    Forbidden(&'static str),
}

impl Case {
    /// An undisturbed pivot.
    #[must_use]
    pub fn of(setup: Setup) -> Self {
        Self {
            setup,
            who: Who::Controller(0),
            call: usize::MAX,
            fault: Fault::Nothing,
            two_controllers: false,
            boot_peer_url: None,
            slow: None,
            relay_faults: &[],
            after: After::Nothing,
            boot_is: BootIs::Default,
            standalone: false,
            full_disks: false,
            backup_obstacle: None,
        }
    }
}

/// The result of a case.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// Whether the pivot was complete in time.
    pub complete: bool,
    /// How long it took in simulated time.
    pub at: Ms,
    /// What was broken.
    pub violations: Vec<Violation>,
    /// Writes of the API servers that failed.
    pub failed_writes: usize,
    /// The writes and membership calls in the minute after completion, without Leases.
    pub unexpected_writes: Vec<String>,
    /// The nodes whose keepers were being upgraded, with an entry for each change of that set.
    pub keeper_upgrades: Vec<Vec<usize>>,
    /// The number of voters whose etcd was started after the pivot.
    pub etcd_restarts: usize,
    /// The calls of each process's first run, or of its first run after the change that follows the
    /// pivot.
    pub calls: BTreeMap<Who, Vec<String>>,
    /// When each of them was made.
    pub times: BTreeMap<Who, Vec<Instant>>,
    /// When the CA's Secret was edited.
    pub ca_edits: Vec<Instant>,
    /// Each status that the EtcdCluster has had.
    pub statuses: Vec<serde_json::Value>,
    /// Whether the status says that all API servers use relays.
    pub has_relay_endpoint: bool,
    /// Whether the cluster has the default backup, and its status says so.
    pub has_default_backup: bool,
    /// The Events, in order.
    pub events: Vec<String>,
    /// The names of the members, as etcd lists them.
    pub members: Vec<String>,
    /// The world's log and the final status, for the reader of a failure.
    pub log: String,
}

/// A process under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Who {
    /// The controller: its first replica, or the second.
    Controller(usize),
    /// The agent on a node.
    Agent(usize),
    /// The `pivot` command, if boot etcd is a plain process ([`BootIs::Process`]).
    Installer,
}

/// How boot etcd runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootIs {
    /// It is a static pod, or a process elsewhere that the operator does not stop.
    Default,
    /// It is a plain process, which the installer's program stops and starts.
    Process,
    /// It is a plain process, and no `pivot` command runs the program.
    UnattendedProcess,
}

/// What happens after the pivot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum After {
    /// Nothing happens.
    Nothing,
    /// The operator is upgraded, its pods one after the other.
    Upgrade,
    /// `kubectl scale`.
    Scale(u32),
    /// `spec.etcd.heartbeatInterval` changes.
    Settings,
    /// `spec.version` is raised by a patch release, and the pod gets a label.
    Version,
    /// The same happens, but the new etcd fails to start.
    BadVersion,
    /// `spec.version` is lowered by a minor version, optionally with a disturbance after some time.
    Downgrade(Option<(Ms, Meanwhile)>),
    /// The data of a node's member is gone.
    Wipe(usize),
    /// Bits flip in the database of a node's member, and etcd detects it.
    Corrupt {
        /// The node.
        node: usize,
        /// Whether the alarm names the member.
        is_named: bool,
    },
    /// All databases have reached their quota, by what was written before.
    Full,
    /// A node is gone for good.
    Gone(usize),
    /// A node has got another address.
    Moved(usize),
    /// `recover retire` was run on a node, although the others form a quorum.
    Retired(usize),
    /// All EtcdMembers are restored from a backup.
    Restored {
        /// Whether the backup has the nodes' earlier members. Otherwise it is from just before the
        /// current ones were added.
        earlier_members: bool,
    },
    /// All EtcdMembers are re-created blank, as if etcd could not be reached at that time.
    Blank,
    /// The EtcdCluster is deleted.
    Deleted,
    /// The EtcdCluster is deleted and re-created without a status.
    Recreated,
    /// The same happens, and all EtcdMembers are deleted with it.
    AllRecreated,
    /// The CA is replaced.
    CaRotation(Administrator),
}

/// How the CA's Secret is edited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Administrator {
    /// Each edit comes when the status asks for it.
    InOrder,
    /// The new key comes together with the new certificate.
    KeyAtOnce,
    /// The new key and the removal of the old CA follow the first edit at once.
    AllAtOnce,
    /// Once all certificates are new, the old key is put back and the new CA is removed.
    Undoing,
    /// A node is switched off just before the new key and the removal of the old CA.
    WithNodeOff,
    /// In order, and all nodes lose their power in the step with this reason of `CaCurrent`.
    WithPowerCutIn(&'static str),
}

/// What happens in the middle of a downgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meanwhile {
    /// `spec.version` is reverted.
    Back,
    /// The data of a node's member is gone.
    Wipe(usize),
    /// The data is lost as soon as the member is restarted for the downgrade.
    WipeInRestart(usize),
}

impl After {
    /// What `spec.version` is then.
    pub(crate) fn version(self) -> &'static str {
        match self {
            Self::Version => LATER,
            Self::BadVersion => BAD,
            Self::Downgrade(Some((_, Meanwhile::Back))) => VERSION,
            Self::Downgrade(_) => EARLIER,
            _ => VERSION,
        }
    }

    /// What the members run in the end.
    pub(crate) fn final_version(self) -> &'static str {
        if self == Self::BadVersion { VERSION } else { self.version() }
    }
}

/// What goes wrong when a call is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Nothing goes wrong, and the calls are only recorded.
    Nothing,
    /// The process dies, or the answer is lost.
    Process(When),
    /// All nodes lose power, and have it again 3 s later.
    PowerCutAll,
}
