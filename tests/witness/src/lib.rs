//! Checks the invariants from outside the operator. The witness writes, watches and polls while
//! something else changes the cluster, and then reports the violations.
//!
//! ```text
//! start ─▶ setup ─▶ writer ─▶ journal          ┐
//!                   watcher (one per type)     ├─▶ History ─▶ check::judge ─▶ Verdict
//!                   poller (one per etcd)      │
//! stop  ─▶ settle ─▶ readback                  ┘
//! ```
//!
//! Recording is separate from checking: [`check::judge`] is a pure function of the recorded
//! [`history::History`].

mod bed;
mod catalog;
pub mod check;
pub mod cli;
mod clock;
mod error;
mod etcd;
mod get;
pub mod history;
mod http;
mod journal;
mod kubeconfig;
pub mod ledger;
mod metadata;
pub mod options;
mod readback;
mod recorder;
mod run;
mod setup;
mod summary;
pub mod verdict;
mod watcher;
pub mod workload;
mod writer;

pub use error::WitnessError;
pub use get::get;
pub use options::Options;
pub use run::{Running, Witness};
pub use verdict::{Invariant, Verdict, Violation};

/// Sleeps, for callers that limit the duration of a run.
pub async fn sleep(duration: std::time::Duration) {
    clock::sleep(duration).await;
}
