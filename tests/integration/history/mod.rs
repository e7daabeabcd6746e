//! Continuous backup against real etcd. What etcd served at a revision is the reference for each
//! snapshot of that revision.

mod ambiguous;
mod backlog;
pub mod bench;
pub mod commands;
mod damage;
mod descent;
mod encryption;
pub mod faults;
mod fold;
mod handover;
pub mod harness;
mod kinds;
mod page_sizes;
mod past;
mod restores;
pub mod stored;
