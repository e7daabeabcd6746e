//! The production controller and agent with fault injection. Their calls to the Kubernetes API, to
//! etcd and to the node's processes pass through an [`injector::FaultInjector`]. A scenario writes
//! a [`plan::Entry`] for the call at which the process must exit or pause, and reads from
//! [`plan::SharedDir::fired`] that it did. The code in `src/` is unaware of this.

pub mod api;
pub mod etcd;
pub mod host;
pub mod injector;
pub use etcd_operator_crash_plan as plan;
