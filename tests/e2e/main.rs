//! End-to-end scenarios on the test bed, in one binary so that it is linked once. Each module is an
//! area.

mod backup;
mod bed;
mod bench;
mod families;
mod healing;
mod history;
mod inputs;
mod install;
mod journey;
mod kind;
mod kubeadm;
mod kubeadm_pivot;
mod maintenance;
mod pivot;
mod power_cuts;
mod real_host;
mod rebuild;
mod recovery;
mod relay;
mod rollout;
mod scaling;
mod standalone;
pub mod support;
