//! The planner and the real controller and agents against a simulated cluster, in one binary so that it is linked once.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

mod model;
mod negative_controls;
mod operator;
mod planner;
mod properties;
