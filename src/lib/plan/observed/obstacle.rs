//! Why a node cannot take a new member, although it may be Ready.

use std::fmt;
use std::net::IpAddr;

use etcd_operator_types::NodeName;

/// What keeps a new member off a node. Its text completes a sentence that starts with the node's
/// name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Obstacle {
    /// It lacks a label of `spec.pod.nodeSelector`.
    NotSelected,
    /// It is a worker with the label for a member, which this cluster does not use.
    LabelNotUsed,
    /// It has no EtcdMember, or its agent has yet to report what is on it.
    Unreported,
    /// The operator does not choose the nodes of this cluster's members.
    NotPlacedByOperator,
    /// It has an etcd that this cluster did not start.
    OtherEtcd,
    /// No address is known for it.
    NoAddress,
    /// Another node has each of its addresses too, as behind the NAT of a hypervisor.
    SharedAddress {
        /// Its first address.
        address: IpAddr,
        /// A node that also has that address.
        with: NodeName,
    },
    /// Another node's seat or a foreign member has the peer URL that its member would get.
    AddressInUse(IpAddr),
    /// Its connections to a member come from an address that its certificate does not name. etcd
    /// closes such a connection from a peer.
    OtherSource {
        /// The address that its member would get.
        address: IpAddr,
        /// The address of the member to which it connects.
        peer: IpAddr,
        /// The address from which it connects.
        source: IpAddr,
    },
}

impl Obstacle {
    /// Whether a member that is planned on the node already cannot join either.
    pub(crate) fn prevents_joining(&self) -> bool {
        match self {
            Self::SharedAddress { .. } | Self::OtherSource { .. } => true,
            Self::NotSelected
            | Self::LabelNotUsed
            | Self::Unreported
            | Self::NotPlacedByOperator
            | Self::OtherEtcd
            | Self::NoAddress
            | Self::AddressInUse(_) => false,
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotSelected => f.write_str("does not match spec.pod.nodeSelector"),
            Self::LabelNotUsed => f.write_str(
                "has the label node-role.kubernetes.io/etcd, which this cluster does not use (see \
                 \"Members on workers\" in docs/install.md)",
            ),
            Self::Unreported => f.write_str("has no agent that has reported"),
            Self::NotPlacedByOperator => f.write_str("gets a member only from `kubeadm join`"),
            Self::OtherEtcd => f.write_str("runs another etcd of this name"),
            Self::NoAddress => f.write_str("has no InternalIP"),
            Self::SharedAddress { address, with } => write!(
                f,
                "shares its InternalIP {address} with {with} (set the kubelet's --node-ip to an \
                 address of its own, and restart the kubelet)"
            ),
            Self::AddressInUse(address) => {
                write!(f, "has the address {address}, which another member uses")
            }
            Self::OtherSource { address, peer, source } => write!(
                f,
                "reaches the member at {peer} from {source}, but its InternalIP is {address}, so \
                 etcd would reject its certificate (set the kubelet's --node-ip={source}, and \
                 restart the kubelet)"
            ),
        }
    }
}
