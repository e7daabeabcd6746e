//! A new cluster of kubeadm that pivots, by the commands of `docs/kubeadm-pivot.md`.

mod credentials;
mod key_leak;
mod life;
pub(crate) mod machine_loss;
mod mistakes;
pub(crate) mod page;
mod rebuilt;
mod replaced;
mod two_interfaces;
mod worker;
