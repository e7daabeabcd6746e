//! Sets of client URLs. They are bits, because each tick compares them.

use std::ops::BitOr;

use etcd_operator_plan::MemberId;

use crate::world::{BOOT, World};

/// A set out of boot etcd's client URL, and those at both addresses of each node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Endpoints(u32);

impl Endpoints {
    /// Boot etcd's.
    pub const BOOT: Self = Self(1);

    /// That of a member at the node's current address.
    #[must_use]
    pub fn of_node(world: &World, node: usize) -> Self {
        Self(2 << (2 * node + usize::from(world.nodes[node].moved)))
    }

    /// Those at both addresses of a node, for which the loopback URL stands there.
    #[must_use]
    pub fn of_loopback(node: usize) -> Self {
        Self(0b110 << (2 * node))
    }

    /// Those of all nodes, with or without a member.
    #[must_use]
    pub fn of_all_nodes(world: &World) -> Self {
        (0..world.nodes.len()).map(|node| Self::of_node(world, node)).collect()
    }

    /// Where a member serves, or `None` if no node has its data.
    pub(crate) fn of_member(world: &World, id: MemberId) -> Option<Self> {
        if id == BOOT {
            return Some(Self::BOOT);
        }
        let mut data = world.nodes.iter().map(|node| node.keeper.as_ref()?.data);
        Some(Self::of_node(world, data.position(|data| data == Some(id))?))
    }

    /// Whether it has all of these.
    #[must_use]
    pub fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    pub(crate) fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

impl BitOr for Endpoints {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl FromIterator<Self> for Endpoints {
    fn from_iter<I: IntoIterator<Item = Self>>(all: I) -> Self {
        all.into_iter().fold(Self::default(), Self::bitor)
    }
}
