//! The keeper on a node whose etcd was set up by kubeadm. See `docs/design/kubeadm.md`.

pub mod data_dir;
pub mod facts;
pub mod rehearsal;
pub mod table;
pub mod trial;
