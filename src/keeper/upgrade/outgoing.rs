//! The old keeper's part of an upgrade.

use std::io;
use std::time::Duration;

use etcd_operator_node::binary::boot_id;
use etcd_operator_node::contract::{InheritedEtcd, Paths, Upgrade, UpgradeStep};
use etcd_operator_node::files::{remove_if_there, sync_dir, temporary};

use super::self_check::Outcome;
use super::{Interruption, exec};
use crate::clock::instant;
use crate::keeper::Keeper;
use crate::process::events::Event;
use crate::process::running::Running;

/// How long the keeper waits for pending signals right before execve.
const SIGNAL_WAIT: Duration = Duration::from_millis(2);

impl Keeper {
    /// Ends this keeper's probation when it is due, and starts a requested upgrade if possible. The
    /// main loop calls this regularly. It does not return if the upgrade succeeds.
    pub async fn advance_upgrade(&mut self, running: Option<&Running>) -> Option<Interruption> {
        self.record_own_binary().await;
        self.advance_probation(running).await;
        self.clear_withdrawn_failure();
        let target = self.requested_binary(running)?;
        if !self.is_staged(&target).await {
            return None;
        }
        match self.run_self_check(running).await {
            Outcome::Passed if self.upgrade.next_binary.is_changed() => None,
            Outcome::Passed => self.exec_next(target, running).await,
            Outcome::Failed(error) => {
                self.record_upgrade_failure(target, error.to_string());
                None
            }
            Outcome::Postponed => None,
            Outcome::Interrupted(interruption) => Some(interruption),
        }
    }

    async fn record_own_binary(&mut self) {
        if self.file.state.keeper_binary.is_none()
            && let Some(hash) = self.upgrade.own_binary.poll().await
        {
            self.file.state.keeper_binary = Some(hash.to_owned());
            self.save("keeper binary");
        }
    }

    /// An order that requests no keeper is how an administrator allows a failed upgrade to be
    /// retried.
    fn clear_withdrawn_failure(&mut self) {
        let state = &mut self.file.state;
        if state.upgrade.as_ref().is_some_and(|upgrade| upgrade.step == UpgradeStep::Refused)
            && state.order_refused.is_none()
            && self.order.as_ref().is_some_and(|order| order.keeper.is_none())
        {
            tracing::info!(
                "the keeper upgrade is no longer requested; a failed upgrade may now be retried"
            );
            state.upgrade = None;
            self.save("keeper upgrade failure cleared");
        }
    }

    /// The hash of the binary to upgrade to, if an upgrade is requested and may start now.
    fn requested_binary(&self, running: Option<&Running>) -> Option<String> {
        let state = &self.file.state;
        let target = self.order.as_ref()?.keeper.as_ref()?.to_ascii_lowercase();
        let has_failed = |last: &Upgrade| last.step == UpgradeStep::Refused && last.to == target;
        if state.keeper_binary.as_ref()? == &target
            || state.upgrade.as_ref().is_some_and(has_failed)
        {
            return None;
        }
        let first_start = running.and_then(|running| running.first_start.as_ref());
        let must_wait = self.upgrade.probation.is_some()
            // A refused order would fail the self-check through no fault of the new binary.
            || state.order_refused.is_some()
            || self.upgrade.retry_at.is_some_and(|retry_at| instant() < retry_at)
            // The watch on a first start would not survive the execve.
            || first_start.is_some_and(|first_start| !first_start.has_log());
        (!must_wait).then_some(target)
    }

    /// Whether `bin/keeper.next` has this hash.
    async fn is_staged(&mut self, wanted: &str) -> bool {
        let Some(found) = self.upgrade.next_binary.poll().await else { return false };
        if found != wanted && self.upgrade.logged_mismatch.as_deref() != Some(found) {
            tracing::warn!(
                found,
                wanted,
                "bin/keeper.next is not the requested keeper; not running it"
            );
            self.upgrade.logged_mismatch = Some(found.to_owned());
        }
        found == wanted
    }

    /// A failed upgrade is not retried automatically. It would fail again, and each attempt is a
    /// risk for the running etcd.
    fn record_upgrade_failure(&mut self, to: String, message: String) {
        tracing::error!(to, message, "keeper upgrade failed; the current keeper keeps running");
        self.file.state.upgrade = Some(Upgrade {
            to,
            step: UpgradeStep::Refused,
            message,
            etcd: None,
            boot_id: boot_id(),
        });
        self.save("keeper upgrade failed");
    }

    /// Records the upgrade and executes the new binary. It only returns if that does not happen.
    async fn exec_next(&mut self, to: String, running: Option<&Running>) -> Option<Interruption> {
        if let Err(error) = link_previous(&self.paths) {
            tracing::error!(
                %error,
                "cannot save bin/keeper as bin/keeper.prev; retrying the keeper upgrade later"
            );
            self.retry_upgrade_later();
            return None;
        }
        let before = self.file.state.upgrade.replace(Upgrade {
            to: to.clone(),
            step: UpgradeStep::Started,
            message: String::new(),
            etcd: running.map(inherited_etcd),
            boot_id: boot_id(),
        });
        // Without this record on disk the new keeper would not know of its etcd.
        if !self.save("keeper upgrade started") {
            self.file.state.upgrade = before;
            self.retry_upgrade_later();
            return None;
        }
        if let Some(interruption) = self.pending_interruption(running).await {
            self.file.state.upgrade = before;
            self.save("keeper upgrade interrupted");
            return Some(interruption);
        }
        tracing::info!(to, "executing the new keeper");
        // A SIGTERM is lost in the few milliseconds until the new keeper listens for it. PID 1
        // ignores signals without a handler, and blocking one across execve needs unsafe code. The
        // kubelet then kills the container after its grace period, which is as safe as a power
        // loss: etcd's data is synced, the state records the upgrade as started, and `bin/keeper`
        // is the old binary. An etcd that exits in this gap stays a zombie until it is adopted.
        let error = exec(&self.paths.keeper_next());
        if let Err(error) = self.events.after_failed_exec() {
            tracing::error!(%error, "cannot install the SIGPIPE handler");
        }
        self.record_upgrade_failure(to, format!("it cannot be executed: {error}"));
        None
    }

    /// Handles the signals that have already arrived, which execve would discard.
    async fn pending_interruption(&mut self, running: Option<&Running>) -> Option<Interruption> {
        loop {
            match self.events.next(instant() + SIGNAL_WAIT).await {
                Event::Terminate => return Some(Interruption::Terminated),
                Event::ChildExited => {
                    if let Some(exit) = running.and_then(|running| running.etcd.reap()) {
                        return Some(Interruption::EtcdExited(exit));
                    }
                }
                Event::Timeout => return None,
            }
        }
    }
}

pub(super) fn inherited_etcd(running: &Running) -> InheritedEtcd {
    InheritedEtcd {
        pid: running.etcd.pid(),
        cluster_id: running.owner.cluster.to_string(),
        member_id: running.owner.member.to_string(),
        ran_seconds: running.etcd.started.elapsed().as_secs(),
    }
}

/// Links `bin/keeper` as `bin/keeper.prev`, so that the old binary outlasts the upgrade.
fn link_previous(paths: &Paths) -> io::Result<()> {
    let previous = paths.keeper_prev();
    let temporary = temporary(&previous);
    remove_if_there(&temporary)?;
    std::fs::hard_link(paths.keeper(), &temporary)?;
    std::fs::rename(&temporary, &previous)?;
    // After a failed upgrade both names are links to the same file, and then rename does nothing.
    remove_if_there(&temporary)?;
    sync_dir(&paths.bin())
}
