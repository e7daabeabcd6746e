//! The pivot from boot etcd to members on the control-plane nodes.

mod abort;
mod bare_nodes;
mod boot_command;
mod bootkube;
mod daemon_set;
mod faults_by_phase;
mod hold;
mod kubernetes_versions;
mod old_api_server;
mod operator_crashes;
mod operator_upgrade;
mod other_installer;
mod power_cut;
mod preflight;
mod slow_learner;
mod three_members;
