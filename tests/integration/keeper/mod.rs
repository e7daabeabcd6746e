//! The keeper with real etcd members.

mod another_address;
pub mod common;
mod corrupt;
mod drain;
mod drill;
mod faults;
mod full;
mod hand_over;
mod lifecycle;
mod older_disk;
mod recover;
mod start_table;
mod versions;
mod wal_real;
