//! Observes any etcd without the Kubernetes API, for the planner's `diagnosis`.
//!
//! Start at `examine`, which calls the other modules in order.
//! `local` finds the etcd on this machine, with `unit` and `config`. `containers` finds
//! one whose container has stopped, and `access` the endpoints and credentials.
//! `cluster`, `peers` and `data` observe the members, and `node` the machine, with `faults`, `logs`,
//! `addresses`, `copies`, `disks`, `api_server` and `kubelet`.
//! `repair` takes the steps of `--fix`, and `salvage` brings back the only member of kubeadm.

mod access;
mod addresses;
mod api_server;
mod certificates;
mod cluster;
mod config;
mod containers;
mod copies;
mod credentials;
mod data;
mod disks;
mod examine;
mod faults;
mod kubelet;
mod local;
mod logs;
mod node;
mod peers;
mod relay;
mod repair;
mod salvage;
mod sample;
mod unit;

pub use self::access::{Access, AccessError, Given, is_rejection};
pub use self::examine::Doctor;
pub use self::repair::{RepairError, Repairs, WORK_TIMEOUT};
pub use self::salvage::{Cause, Console, SalvageError};
