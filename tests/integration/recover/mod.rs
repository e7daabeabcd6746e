//! `etcd-operator recover` on the data of real etcd members.

mod buckets;
mod control_plane;
mod dead_ends;
mod guided;
pub mod harness;
mod inspect;
mod on_node;
mod refusals;
mod sources;
mod two_members;
