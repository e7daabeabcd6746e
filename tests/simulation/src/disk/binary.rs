//! A keeper's binary and its in-place upgrade, as agents and controllers see it. The keeper's
//! integration tests cover the real process.

use std::fs;
use std::path::Path;

use etcd_operator_node::binary::sha256;
use etcd_operator_node::contract::{Order, Paths, Upgrade, UpgradeStep};

use etcd_operator_model::Ms;

/// The probation of a new keeper, as in the real one.
const PROBATION_MS: Ms = 10_000;

/// One keeper's binary.
#[derive(Clone, Default)]
pub(crate) struct Binary {
    /// The hash of the running binary, once the pod has started.
    pub(crate) runs: Option<String>,
    pub(crate) upgrade: Option<Upgrade>,
    since: Ms,
}

impl Binary {
    /// The container is gone with its node's power, which does not count as a failed upgrade.
    pub(crate) fn lose(&mut self) {
        self.runs = None;
        self.upgrade = self
            .upgrade
            .take()
            .filter(|h| matches!(h.step, UpgradeStep::Done | UpgradeStep::Refused));
    }

    /// Whether an upgrade is in progress.
    pub(crate) fn is_open(&self) -> bool {
        self.upgrade
            .as_ref()
            .is_some_and(|h| matches!(h.step, UpgradeStep::Started | UpgradeStep::Probation))
    }

    /// One iteration of the keeper.
    pub(crate) fn tick(&mut self, now: Ms, paths: &Paths, order: &Order) {
        let runs = self.runs.get_or_insert_with(|| hash(&paths.keeper()));
        if let Some(open) = self.upgrade.as_mut().filter(|h| h.step == UpgradeStep::Probation) {
            if now >= self.since + PROBATION_MS {
                let kept = fs::rename(paths.keeper_next(), paths.keeper());
                assert!(kept.is_ok(), "{kept:?}");
                open.step = UpgradeStep::Done;
            }
            return;
        }
        let Some(wanted) = order.keeper.as_ref().filter(|wanted| *wanted != runs) else { return };
        if hash(&paths.keeper_next()) == *wanted {
            self.since = now;
            self.runs = Some(wanted.clone());
            self.upgrade = Some(Upgrade {
                to: wanted.clone(),
                step: UpgradeStep::Probation,
                message: String::new(),
                etcd: None,
                boot_id: String::new(),
            });
        }
    }
}

/// The hash of a file, or an empty string if it does not exist.
pub(crate) fn hash(path: &Path) -> String {
    sha256(path).unwrap_or_default()
}
