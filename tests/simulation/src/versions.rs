//! The versions of etcd, and the conversion of its data between them.

use etcd_operator_model::{Ms, World};

pub(crate) const VERSION: &str = "3.6.16";

/// A later patch release. `BAD` is one whose etcd fails to start.
pub(crate) const LATER: &str = "3.6.17";

pub(crate) const BAD: &str = "3.6.18";

/// A release of the previous minor version.
pub(crate) const EARLIER: &str = "3.5.33";

/// The storage version of all other releases.
const NEWEST: &str = "3.6.0";

/// How long etcd takes to convert its data.
const CONVERTS_MS: Ms = 2_000;

/// During a downgrade etcd converts its data, and finishes once all members run the older version.
/// Otherwise the storage version rises with the members' version.
pub(crate) fn convert(world: &mut World) {
    let Some((target, at)) = world.raft.downgrade.clone() else {
        let is_newer =
            |id| world.raft.versions.get(&id).is_none_or(|version| version.starts_with("3.6."));
        let rises = world.raft.data_version != NEWEST && world.raft.voters().all(is_newer);
        let since = world.raft.rises_since.filter(|_| rises).unwrap_or(world.now);
        world.raft.rises_since = rises.then_some(since);
        if rises && world.now >= since + CONVERTS_MS {
            world.raft.data_version = NEWEST.into();
        }
        return;
    };
    world.raft.rises_since = None;
    let converts = world.now >= at + CONVERTS_MS
        && world.raft.leader.is_some()
        && world.raft.voters().all(|id| world.raft.runs(id));
    if converts {
        world.raft.data_version.clone_from(&target);
    }
    let is_there = |id| {
        world
            .raft
            .versions
            .get(&id)
            .is_some_and(|version| version.starts_with(target.trim_end_matches("0")))
    };
    if world.raft.data_version == target && world.raft.voters().all(is_there) {
        world.raft.downgrade = None;
    }
}
