//! What an EtcdCluster stands for, and which of several may be the cluster's own datastore.

use std::cmp::Reverse;

use etcd_operator_types::{Ports, Timestamp};

/// What an EtcdCluster stands for. A missing `spec.selfHosted` proves nothing, because the
/// datastore's object may have been re-created without it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It is the cluster's own datastore.
    Datastore,
    /// It was, or will be, bootstrapped without boot etcd.
    Standalone,
    /// There are unknown etcds of its name. Nothing is signed or created for them.
    Unclear {
        /// Which they are, and what to do.
        why: String,
    },
}

/// The evidence for a cluster's kind.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    /// Whether `spec.selfHosted` is set.
    pub is_self_hosted: bool,
    /// Whether boot etcd has an EtcdMember.
    pub has_boot_member: bool,
    /// Whether the status has a cluster ID.
    pub has_cluster_id: bool,
    /// Whether the status has a first port, which only standalone clusters record.
    pub has_first_port: bool,
    /// The client port in the seats' orders.
    pub seat_port: Option<u16>,
    /// Whether the cluster has been bootstrapped, or may have been.
    pub has_started: bool,
    /// An EtcdMember that is owned by another object of the same name.
    pub foreign_member: Option<String>,
    /// What the agents report.
    pub nodes: Vec<NodeEvidence>,
}

/// What one agent reports about an etcd of this cluster's name.
#[derive(Clone, Debug, Default)]
pub struct NodeEvidence {
    /// The node's name.
    pub name: String,
    /// Whether the node has a seat.
    pub is_seated: bool,
    /// Whether the kubelet has a manifest for it.
    pub has_pod: bool,
    /// Whether etcd is running.
    pub is_running: bool,
    /// Whether the keeper has read a later order than the EtcdMember's, as after a restore.
    pub knows_later_order: bool,
}

impl Kind {
    /// Decides the kind. What may be the datastore, or an earlier cluster, is never taken for a new
    /// one.
    #[must_use]
    pub fn of(evidence: &Evidence) -> Self {
        let has_datastore_port = evidence.seat_port == Some(Ports::SELF_HOSTED.client);
        let has_own_port = evidence.has_first_port || evidence.seat_port.is_some();
        if evidence.is_self_hosted
            || evidence.has_boot_member
            || has_datastore_port
            || evidence.has_cluster_id && !has_own_port
        {
            return Self::Datastore;
        }
        if evidence.has_started {
            return Self::Standalone;
        }
        if let Some(member) = &evidence.foreign_member {
            let why = format!(
                "EtcdMember {member} belongs to an earlier EtcdCluster of this name and is about \
                 to be garbage-collected"
            );
            return Self::Unclear { why };
        }
        let has_etcd = |node: &&NodeEvidence| {
            node.is_running || if node.is_seated { node.knows_later_order } else { node.has_pod }
        };
        let Some(NodeEvidence { name, .. }) = evidence.nodes.iter().find(has_etcd) else {
            return Self::Standalone;
        };
        let why = format!(
            "node {name} has an etcd from an earlier EtcdCluster of this name, about which nothing \
             else is known; restore the EtcdCluster and its EtcdMembers from a backup, including \
             their status, and including spec.selfHosted if it was the cluster's own datastore; \
             or use another name"
        );
        Self::Unclear { why }
    }

    /// Whether the operator changes anything for such a cluster.
    #[must_use]
    pub fn is_managed(&self, standalone: Standalones) -> bool {
        match self {
            Self::Datastore => true,
            Self::Standalone => standalone != Standalones::Disabled,
            Self::Unclear { .. } => false,
        }
    }
}

/// Whether a standalone cluster is allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standalones {
    /// Standalone clusters are enabled, or this one was started while they were.
    Allowed,
    /// They are disabled.
    Disabled,
}

/// An EtcdCluster with `spec.selfHosted`. A second one would take the members of the first for its
/// own.
#[derive(Clone, Debug)]
pub struct Claim {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// When it was created.
    pub created: Option<Timestamp>,
    /// How far it has come.
    pub standing: Standing,
}

/// How far a self-hosted cluster has come. The fields are in the order of their weight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Standing {
    /// Whether a pivot of it has ever finished, so that its members serve the API.
    pub has_pivoted: bool,
    /// Whether it has members.
    pub is_running: bool,
    /// Whether it could have members.
    pub has_passed_preflight: bool,
}

impl Claim {
    /// Whether it competes with a cluster in this namespace. One that was left unstarted elsewhere
    /// does not.
    #[must_use]
    pub fn counts_in(&self, namespace: &str) -> bool {
        self.namespace == namespace || self.standing != Standing::default()
    }
}

/// The claim that has come furthest, or the oldest of those.
#[must_use]
pub fn winner(claims: &[Claim]) -> Option<&Claim> {
    claims.iter().min_by_key(|claim| (Reverse(claim.standing), claim.created, &claim.name))
}

/// Why the named cluster is blocked, if another one is the datastore.
#[must_use]
pub fn duplicate(namespace: &str, name: &str, claims: &[Claim]) -> Option<String> {
    let winner =
        winner(claims).filter(|claim| claim.namespace != namespace || claim.name != name)?;
    let other = format!("{}/{}", winner.namespace, winner.name);
    let remedy = if winner.standing == Standing::default() {
        format!("delete either {other}, if it was an abandoned attempt, or this one")
    } else {
        "delete this one".to_owned()
    };
    Some(format!(
        "spec.selfHosted: EtcdCluster {other} is already the cluster's own datastore, and there \
         can be only one; {remedy}"
    ))
}

#[cfg(test)]
mod tests;
