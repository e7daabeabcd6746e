//! `etcd-operator recover` on the data of real etcd members.

mod inspect;
mod on_node;
