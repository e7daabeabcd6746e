//! The planner in a simulated cluster. All tests are in one binary, so that it is linked once.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

mod kubeadm;
mod model;
mod negative_controls;
mod planner;
mod properties;
mod relays;
