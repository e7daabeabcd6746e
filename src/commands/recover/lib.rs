//! `etcd-operator recover`: recovery on a node while the Kubernetes API is down. It needs no agent.
//!
//! The `commands` that rebuild a cluster all take the steps in `procedure.rs`: `collect` inspects the
//! node, `preconditions` refuses, [`sources`] evaluates the data at hand, `request` hands the best
//! to the keeper, and `follow` waits for it. `control_plane` then restarts the API server.
//!
//! If no node is left, the command [`rebuild`] starts from a backup on a blank machine.

mod certificates;
mod collect;
mod commands;
mod control_plane;
pub mod error;
mod follow;
mod former_data;
mod mode;
mod preconditions;
mod procedure;
pub mod rebuild;
mod report;
mod request;
pub mod secret;
pub mod sources;
pub mod target;

pub use commands::{RecoverArgs, main};
