//! A new cluster of kubeadm that pivots, by the commands of `docs/kubeadm-pivot.md`.

mod ca_key;
mod credentials;
mod key_leak;
mod leftovers;
mod life;
pub(crate) mod machine_loss;
mod mistakes;
pub(crate) mod page;
mod rebuilt;
mod release;
mod replaced;
mod rotation;
mod round_trip;
mod two_interfaces;
mod upgraded;
mod worker;
