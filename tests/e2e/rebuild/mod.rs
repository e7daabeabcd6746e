//! All machines of the control plane are lost, and `rebuild` brings the cluster back from a bucket.
//!
//! The scenarios are `three_nodes`, `twice`, `rehearsed`, `installed_again` and `pivoted`. The other
//! modules are their parts.

pub(crate) mod bucket;
mod checks;
pub(crate) mod command;
mod installed_again;
mod pivoted;
mod rehearsed;
pub(crate) mod secrets;
mod status;
mod three_nodes;
mod twice;
mod worker;

use std::time::Duration;

use etcd_operator_bed::layout::Node;
use etcd_operator_bed::{Installer, Options, Secrets};

use crate::support::Fixture;
use crate::support::backups::RECIPIENT;
use crate::support::kubeadm::ADOPT;
use crate::support::objects::kubectl;

const LIMIT: Duration = Duration::from_secs(150);
/// The flags of `adopt` and `pivot` with which the keys go with the backups.
const BACKUP_KEYS: [&str; 3] = ["--backup-keys", "--recipient", RECIPIENT];

/// A kubeadm cluster that encrypts its Secrets at rest.
pub(crate) fn encrypted_cluster(nodes: u8) -> Options {
    Options {
        nodes,
        installer: Installer::Kubeadm,
        secrets: Secrets::Encrypted,
        ..Options::default()
    }
}

/// Runs `adopt --backup-keys`, under default settings.
pub(crate) fn adopt_with_keys(fixture: &Fixture) {
    fixture.succeed(fixture.operator_command(&ADOPT).args(BACKUP_KEYS));
}

/// Destroys the control plane, and returns the first blank machine, which is on.
pub(crate) fn lose_all_machines(fixture: &mut Fixture) -> Node {
    let first = fixture.bed.replace_control_plane().unwrap().remove(0);
    fixture.bed.start_blank(&first).unwrap();
    first
}

/// The names of the objects of a kind, in all namespaces.
fn names(fixture: &Fixture, kind: &str) -> Vec<String> {
    let output = "--output=jsonpath={.items[*].metadata.name}";
    kubectl(fixture, &["get", kind, "-A", output]).split_whitespace().map(str::to_owned).collect()
}
