//! From which release of the operator a running cluster may be upgraded.
//!
//! Each release is tested only against the keepers and relays of the one before it. A cluster's
//! release is that of its keepers: they are upgraded last, and stay when a backup brings back older
//! workloads. A relay reports no version, and is upgraded together with the keepers.

use etcd_operator_types::names::OVERRULE;
use etcd_operator_types::{EtcdVersion, MinorVersion};

use crate::HoldReason;

/// The version of this build.
const OWN: &str = env!("CARGO_PKG_VERSION");

/// The release of a keeper that is too old for this build. A version that cannot be read is no
/// evidence of that.
#[must_use]
pub fn too_old(keeper_version: &str) -> Option<MinorVersion> {
    too_old_for(OWN, keeper_version)
}

/// Only minor versions count, so a patch release or a prerelease stands for its minor version.
fn too_old_for(own: &str, keeper_version: &str) -> Option<MinorVersion> {
    let own = EtcdVersion::parse(own)?.minor();
    let running = EtcdVersion::parse(keeper_version)?.minor();
    (running.next() < own).then_some(running)
}

/// The cause and the ways out, if the keeper on `node` is [`too_old`].
#[must_use]
pub fn explain(node: &str, running: MinorVersion) -> String {
    let (next, reason) = (running.next(), HoldReason::ReleaseSkipped);
    format!(
        "the keeper on {node} has release {running}, so the upgrade to {OWN} would skip a release; \
         install each release in turn, beginning with {next}, and wait for the condition \
         KeepersCurrent after each. If the old release has come back with a backup or a disk, \
         annotate the EtcdCluster with {OVERRULE}={reason} instead (see {reason} in \
         docs/runbooks/reasons.md)"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_keeper_from_before_the_previous_minor_version_is_too_old() {
        for (own, keeper, expected) in [
            ("0.8.0", "0.6.9", Some(MinorVersion(0, 6))),
            ("0.8.0", "0.7.0", None),
            ("0.8.3", "0.7.0", None),
            ("0.8.0", "0.9.0", None),
            ("0.8.0", "", None),
            ("0.9.0", "0.7.2", Some(MinorVersion(0, 7))),
            ("0.9.0-dev", "0.7.0", Some(MinorVersion(0, 7))),
            ("0.9.0", "0.8.0-rc.1+abc", None),
            ("0.11.0", "0.10.0", None),
        ] {
            assert_eq!(too_old_for(own, keeper), expected, "from {keeper} to {own}");
        }
    }

    /// The numbers do not tell which release comes before a new major version. This test fails then.
    #[test]
    fn the_previous_release_in_the_changelog_is_accepted() {
        let own = EtcdVersion::parse(OWN).unwrap().minor();
        let headings = include_str!("../../../../CHANGELOG.md").lines();
        let mut releases =
            headings.filter_map(|line| EtcdVersion::parse(line.strip_prefix("## ")?));
        let previous = releases.find(|release| release.minor() < own).unwrap();
        assert_eq!(too_old(&previous.to_string()), None);
    }
}
