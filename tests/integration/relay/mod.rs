//! The relay's processes, between clients and real etcd members.

mod clients;
mod harness;
mod lifecycle;
mod streams;
mod writes;
