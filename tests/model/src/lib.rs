//! A simulated cluster for the planner.
//!
//! It has etcd's membership and quorum, boot etcd under its kubelet, agents, keepers, API servers
//! with or without a relay, and controllers that crash, lose responses and read stale data.
//! There is no IO, no thread and no randomness, so a history always leads to the same [`World`].
//!
//! [`World::advance`] lets time pass, [`observe`](observe()) and [`execute`](execute()) stand for
//! the controller, and [`Run`] drives them. `checks.rs` has the invariants, and
//! `tests/negative_controls.rs` the wrong planners that each check must catch.
#![allow(
    clippy::indexing_slicing,
    reason = "node indexes come from the world itself; so a wrong one is a bug in the test"
)]

pub mod addresses;
pub mod api;
pub mod boot;
pub mod bootstrap;
pub mod checks;
pub mod clients;
pub mod drive;
pub mod execute;
mod explored;
pub mod final_state;
pub mod histories;
pub mod kubeadm;
pub mod log;
pub mod model;
pub mod nodes;
pub mod observe;
pub mod pods;
pub mod raft;
pub mod relays;
pub mod shape;
pub mod stores;
pub mod world;

use std::time::Duration;

use etcd_operator_types::Timestamp;

pub use boot::BootHost;
pub use checks::{Trace, Violation};
pub use drive::{AtSignal, Edit, Event, Fault, FinalState, Planner, Run};
pub use execute::{Failure, Interrupt, execute};
pub use observe::{Controller, Observation, Visibility, observe};
pub use world::{BOOT, Clients, Setup, World};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Milliseconds on a clock that starts with the world.
pub type Ms = u64;

/// Converts a time for the planner.
#[must_use]
pub const fn time(at: Ms) -> Timestamp {
    Timestamp::from_millis(at)
}

/// Converts a duration from the planner.
pub(crate) fn millis(duration: Duration) -> Ms {
    Ms::try_from(duration.as_millis()).unwrap_or(Ms::MAX)
}
