//! The relay's processes, between clients and real etcd members.

mod harness;
mod lifecycle;
mod streams;
mod writes;
