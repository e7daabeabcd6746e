//! The command line of the etcd operator. The components that it starts are crates of their own beside this one, so that their
//! dependencies are Cargo's to check.

pub mod cli;
pub mod clock;
pub mod completion;
pub mod install;
pub mod kubectl;
mod links;
mod output;
pub mod pivot;
pub mod recover;
pub mod relay;
pub mod snapshot;
