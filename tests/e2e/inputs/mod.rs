//! Ordinary input on a running cluster.

mod metrics;
mod pods;
mod stores;
