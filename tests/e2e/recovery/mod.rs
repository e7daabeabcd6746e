//! Recovery without an API server.

mod expired_certificates;
mod power_cut;
pub(crate) mod quorum_loss;
mod reinstall;
