//! The rules of a reconcile, in order. The first rule that has something to do ends the reconcile.
//!
//! Each rule has an input of its own, which the controller observes only when it reaches the rule.

pub(crate) mod kubeadm;
pub(crate) mod steps;

/// One concern of an EtcdCluster's reconcile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Stops and archives a deleted standalone cluster: [`crate::lifecycle::deletion`].
    Deletion,
    /// Blocks a second self-hosted cluster: [`crate::lifecycle::ownership`].
    Duplicate,
    /// Repairs etcd while an alarm makes it reject writes: [`crate::maintenance::alarm`].
    Alarm,
    /// Asks the agents of a kubeadm cluster for this replica's client certificate.
    Kubeadm,
    /// Leaves everything else to the replica that holds the Lease.
    Standby,
    /// Switches to a cluster that was recovered on a node: [`crate::lifecycle::recovery`].
    Recovery,
    /// Signs certificate requests, and hands out the CAs: [`crate::lifecycle::certificates`] and
    /// [`crate::lifecycle::ca_rotation`].
    Certificates,
    /// Passes the CAs' keys to the control-plane nodes: [`crate::lifecycle::ca_keys`].
    CaKeys,
    /// Prepares a standalone cluster for its bootstrap: [`crate::lifecycle::standalone`].
    Standalone,
    /// Replaces the members of an earlier lineage: [`crate::lifecycle::member_sync::lineage`].
    Lineage,
    /// Cancels a restore whose EtcdRestore was deleted.
    DeletedRestore,
    /// Creates and corrects EtcdMembers: [`crate::lifecycle::member_sync::objects`].
    MemberObjects,
    /// Has an agent confirm a reported loss of data: [`crate::membership::confirm`].
    DataLoss,
    /// Has an agent confirm that its node's address is gone: [`crate::membership::confirm`].
    AddressLoss,
    /// Withdraws settings that are no longer wanted: [`crate::rollout::settings`].
    Settings,
    /// Finishes or withdraws requests for new pods: [`crate::rollout::pod`].
    Pods,
    /// Has slow learners' data measured: [`crate::membership::confirm::measures_data`].
    Learners,
    /// Configures and upgrades the relays: [`crate::rollout::relay`].
    Relays,
    /// Has the agents restart the API servers for a new CA, and try the old one:
    /// [`crate::lifecycle::api_server_restart`].
    CaRotation,
    /// Raises `spec.size` with the control plane: [`crate::membership::growth`].
    Growth,
    /// Changes etcd itself, one step at a time: [`crate::plan`], then [`crate::admission`].
    NextStep,
}

/// All rules, in the order in which they are tried, and when each applies.
pub const RULES: [(Rule, When); 21] = [
    (Rule::Deletion, When::Leader),
    (Rule::Duplicate, When::Always),
    // The Lease cannot be renewed during an alarm, so every replica repairs etcd.
    (Rule::Alarm, When::Always),
    // To repair etcd, every replica needs a client certificate of its own.
    (Rule::Kubeadm, When::Always),
    (Rule::Standby, When::NotLeader),
    (Rule::Recovery, When::Always),
    // Nothing else keeps a paused cluster's certificates from expiring.
    (Rule::Certificates, When::Always),
    (Rule::CaKeys, When::Always),
    (Rule::Standalone, When::Managed),
    (Rule::Lineage, When::Managed),
    (Rule::DeletedRestore, When::Managed),
    (Rule::MemberObjects, When::Managed),
    (Rule::DataLoss, When::Managed),
    (Rule::AddressLoss, When::Managed),
    (Rule::Settings, When::Managed),
    (Rule::Pods, When::Managed),
    (Rule::Learners, When::Managed),
    (Rule::Relays, When::Managed),
    (Rule::CaRotation, When::Managed),
    (Rule::Growth, When::Managed),
    (Rule::NextStep, When::Always),
];

/// The condition under which a rule applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// The rule applies whenever it is reached.
    Always,
    /// This replica holds the Lease.
    Leader,
    /// This replica does not hold the Lease.
    NotLeader,
    /// The operator manages the cluster, and it is not paused.
    Managed,
}

/// The facts that select the rules.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    /// Whether this replica holds the Lease at this moment.
    pub is_leader: bool,
    /// `spec.paused`.
    pub is_paused: bool,
    /// See [`crate::Mode::is_managed`].
    pub is_managed: bool,
}

impl When {
    /// Whether the condition holds.
    #[must_use]
    pub fn holds(self, scope: Scope) -> bool {
        match self {
            Self::Always => true,
            Self::Leader => scope.is_leader,
            Self::NotLeader => !scope.is_leader,
            Self::Managed => scope.is_managed && !scope.is_paused,
        }
    }
}

#[cfg(test)]
mod tests;
