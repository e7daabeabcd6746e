//! A manifest for tests.

/// What kubeadm 1.34 writes on the node `cp1` with the address 10.0.0.1.
pub(crate) const STOCK: &str = include_str!("../../../tests/fixtures/kubeadm/etcd.yaml");
