//! Which etcd versions may follow which.

use etcd_operator_types::{EtcdVersion, MinorVersion};

use crate::{Downgrade, MemberId};

/// The oldest supported etcd. Earlier ones can leave removed members in their data.
pub const OLDEST: EtcdVersion = EtcdVersion::new(3, 5, 26);
/// The patch releases that etcd's upgrade guides require before the next minor version.
const UPGRADES_FROM: [EtcdVersion; 2] = [EtcdVersion::new(3, 5, 32), EtcdVersion::new(3, 6, 11)];
/// The first version that can convert its data for the previous one.
const DOWNGRADES_FROM: MinorVersion = MinorVersion(3, 6);

/// The versions that a responding member reports.
#[derive(Clone, Debug)]
pub struct MemberVersion {
    /// Its ID.
    pub id: MemberId,
    /// The version of its binary.
    pub binary: Option<EtcdVersion>,
    /// The version of its data's format. etcd 3.5 does not report it.
    pub storage: Option<MinorVersion>,
    /// The target of the downgrade that is enabled.
    pub downgrade: Option<MinorVersion>,
}

impl MemberVersion {
    fn minor(&self) -> Option<MinorVersion> {
        self.binary.as_ref().map(EtcdVersion::minor)
    }

    /// Whether etcd of the wanted version can read this member's data, and will stay able to. The
    /// cluster's version rises within seconds once no older member is left, unless a downgrade is
    /// enabled.
    #[must_use]
    pub fn is_readable_by(&self, wanted: MinorVersion, all: &[Self]) -> bool {
        let Some(running) = self.minor() else { return false };
        let stays = is_pinned(wanted, all) || self.downgrade == Some(wanted);
        running <= wanted || stays && self.storage.is_some_and(|storage| storage <= wanted)
    }
}

/// Whether a member keeps the cluster's version from rising above the wanted one.
#[must_use]
pub fn is_pinned(wanted: MinorVersion, members: &[MemberVersion]) -> bool {
    members.iter().filter_map(MemberVersion::minor).any(|running| running <= wanted)
}

/// Whether a downgrade is enabled, and for the wanted version.
#[must_use]
pub fn downgrade(wanted: MinorVersion, members: &[MemberVersion]) -> Downgrade {
    match members.iter().filter_map(|member| member.downgrade).map(|target| target == wanted).min()
    {
        None => Downgrade::None,
        Some(true) => Downgrade::Wanted,
        Some(false) => Downgrade::Unwanted,
    }
}

/// Whether a member can go back from `current` to `previous`. The cluster's version is that of its
/// oldest member, and an older etcd cannot read the data once that has risen.
#[must_use]
pub fn may_roll_back(
    previous: MinorVersion,
    current: MinorVersion,
    others: &[MemberVersion],
) -> bool {
    previous >= current || others.iter().any(|member| member.minor() == Some(previous))
}

/// Refuses a `spec.version` that cannot follow the running ones. etcd moves by one minor version at
/// a time.
#[must_use]
pub fn skew(running: &[EtcdVersion], wanted: &str) -> Option<String> {
    let why = match EtcdVersion::parse(wanted) {
        None => "; it must be an etcd version such as 3.6.16".to_owned(),
        Some(to) => {
            let lowest = running.iter().min()?;
            if to < OLDEST {
                format!("; the oldest supported version is {OLDEST}")
            } else if to.minor() < lowest.minor() {
                downgrade_skew(running, lowest, to.minor())?
            } else {
                upgrade_skew(lowest, to.minor())?
            }
        }
    };
    Some(format!("spec.version is {wanted}{why}"))
}

fn downgrade_skew(
    running: &[EtcdVersion],
    lowest: &EtcdVersion,
    to: MinorVersion,
) -> Option<String> {
    let from = lowest.minor();
    let reachable = if from < DOWNGRADES_FROM { from } else { from.previous() };
    if to != reachable {
        return Some(format!(
            ", but all members run {lowest} or later: etcd can be downgraded by only one minor \
             version at a time, and only from {DOWNGRADES_FROM} or later; set spec.version to \
             {reachable}.x"
        ));
    }
    running.iter().any(|version| version.minor() != from).then(|| {
        format!(
            ", but the members run a mix of {lowest} and later versions: etcd can be downgraded \
             by only one minor version at a time; set spec.version to {from}.x first"
        )
    })
}

fn upgrade_skew(lowest: &EtcdVersion, to: MinorVersion) -> Option<String> {
    let reachable = lowest.minor().next();
    if to > reachable {
        return Some(format!(
            ", but a member runs {lowest}: etcd can be upgraded by only one minor version at a \
             time; set spec.version to {reachable}.x first"
        ));
    }
    let required = UPGRADES_FROM.into_iter().find(|patch| patch.minor() == lowest.minor())?;
    (to == reachable && *lowest < required).then(|| {
        format!(
            ", but a member runs {lowest}; set spec.version to {required} or a later patch release \
             first"
        )
    })
}

#[cfg(test)]
mod tests;
