//! The new keeper's part of an upgrade, and what any other start does with an unfinished one.

use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use etcd_operator_node::binary::{OWN, boot_id, sha256};
use etcd_operator_node::contract::{InheritedEtcd, State, UpgradeStep};
use etcd_operator_node::identity;
use etcd_operator_node::render::parse_version;
use etcd_operator_types::{EtcdVersion, KeeperPhase, KeeperReason};

use super::probation::{self, Probation};
use super::{Upgrader, roll_back};
use crate::keeper::Keeper;
use crate::probes;
use crate::process::child::{Child, ProcessError};
use crate::process::exit_log::CapturedOutput;
use crate::process::running::Running;

const EXITED: &str = "it exited during its probation, which also restarted etcd; see the log of \
                      the previous container";

/// What this process has inherited from the previous keeper.
pub struct Startup {
    pub upgrader: Upgrader,
    pub inherited: Option<Inherited>,
    /// The socket for probes, if it is already open.
    pub probe_listener: Option<TcpListener>,
}

/// An etcd that was already running when this keeper started.
pub struct Inherited {
    running: Running,
    version: EtcdVersion,
}

/// Why this keeper cannot continue the previous keeper's work.
#[derive(Debug, thiserror::Error)]
enum InheritError {
    #[error("it cannot read its own binary: {0}")]
    OwnBinary(#[source] io::Error),
    #[error("the state file records no upgrade to it ({0})")]
    NotRecorded(String),
    #[error("{EXITED}")]
    Exited,
    #[error("it cannot listen for probes on port {0}: {1}")]
    Probes(u16, #[source] io::Error),
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error("the state file has no valid {0}")]
    Incomplete(&'static str),
}

impl Startup {
    /// Continues or settles the upgrade in the state. If this is a new keeper that cannot take
    /// over, the process becomes the old keeper again and the call does not return.
    pub fn resolve(keeper: &mut Keeper) -> Self {
        if !runs_from_next() {
            return start_as_installed(keeper);
        }
        if keeper.file.was_lost {
            // This keeper must not overwrite a state that it cannot read.
            tracing::error!("cannot read the state file; rolling back to bin/keeper");
            roll_back(&keeper.paths);
        }
        continue_upgrade(keeper).unwrap_or_else(|why| {
            tracing::error!(%why, "cannot take over; rolling back to bin/keeper");
            if let Some(upgrade) = &mut keeper.file.state.upgrade {
                // The record keeps its etcd, which the old keeper has to inherit.
                upgrade.step = UpgradeStep::Refused;
                upgrade.message = format!("it could not take over: {why}");
            }
            if let Err(error) = keeper.file.save() {
                tracing::error!(%error, "cannot record why the keeper upgrade failed");
            }
            roll_back(&keeper.paths)
        })
    }
}

/// Whether this process was executed from `bin/keeper.next`, even if that file is gone now.
fn runs_from_next() -> bool {
    let exe = std::env::current_exe().unwrap_or_default();
    // The kernel appends " (deleted)" when the file has been replaced.
    exe.file_name().is_some_and(|name| name.to_string_lossy().starts_with("keeper.next"))
}

/// The start of a keeper that the kubelet has started, or to which a new keeper has rolled back.
fn start_as_installed(keeper: &mut Keeper) -> Startup {
    let state = &mut keeper.file.state;
    let etcd = state.upgrade.as_mut().and_then(|upgrade| upgrade.etcd.take());
    settle_unfinished(state, &boot_id(), || sha256(Path::new(OWN)));
    // That etcd still runs after a rollback, but not in a new container.
    let inherited = etcd.and_then(|etcd| {
        inherit(keeper, &etcd)
            .inspect_err(|why| tracing::info!(%why, "no running etcd to inherit"))
            .ok()
    });
    Startup { upgrader: Upgrader::new(&keeper.paths, None), inherited, probe_listener: None }
}

/// Acquires everything that the new keeper needs. The state only changes if that succeeds.
fn continue_upgrade(keeper: &mut Keeper) -> Result<Startup, InheritError> {
    let own = sha256(Path::new(OWN)).map_err(InheritError::OwnBinary)?;
    let upgrade = keeper
        .file
        .state
        .upgrade
        .as_ref()
        .filter(|u| u.step == UpgradeStep::Started && u.to == own);
    let Some(upgrade) = upgrade else { return Err(InheritError::NotRecorded(own)) };
    let marker = probation::marker(&keeper.paths);
    if fs::read_to_string(&marker).is_ok_and(|marked| marked == own) {
        let _ = fs::remove_file(&marker);
        return Err(InheritError::Exited);
    }
    let port = keeper.args.probe_port;
    let listener = probes::listen(port).map_err(|error| InheritError::Probes(port, error))?;
    let inherited = upgrade.etcd.as_ref().map(|etcd| inherit(keeper, etcd)).transpose()?;
    let pid = upgrade.etcd.as_ref().map(|etcd| etcd.pid);
    if let Some(upgrade) = &mut keeper.file.state.upgrade {
        (upgrade.step, upgrade.etcd) = (UpgradeStep::Probation, None);
        // The boot ID cannot tell a reboot from a crash on a node that is a container, as in kind.
        // With an empty ID the old keeper always retries the upgrade, and the marker then shows
        // whether this keeper had crashed.
        if fs::write(&marker, &own).is_ok() {
            upgrade.boot_id.clear();
        }
    }
    keeper.file.state.keeper_binary = Some(own);
    let upgrader =
        Upgrader::new(&keeper.paths, Some(Probation::new(keeper.args.timing.probation, pid)));
    Ok(Startup { upgrader, inherited, probe_listener: Some(listener) })
}

/// Records the result of an upgrade that was still in progress when `bin/keeper` started.
fn settle_unfinished(
    state: &mut State,
    boot_id: &str,
    own_hash: impl FnOnce() -> io::Result<String>,
) {
    let Some(upgrade) = &mut state.upgrade else { return };
    match upgrade.step {
        UpgradeStep::Done | UpgradeStep::Refused => return,
        UpgradeStep::Started | UpgradeStep::Probation => {}
    }
    if own_hash().is_ok_and(|own| own == upgrade.to) {
        // The new keeper was interrupted after it had installed itself, before it saved the state.
        upgrade.step = UpgradeStep::Done;
    } else if upgrade.boot_id != boot_id {
        tracing::warn!(
            to = upgrade.to,
            "the new keeper's probation was interrupted; the upgrade may be retried"
        );
        state.upgrade = None;
    } else {
        upgrade.step = UpgradeStep::Refused;
        EXITED.clone_into(&mut upgrade.message);
        tracing::error!(
            to = upgrade.to,
            "the new keeper exited during its probation; the upgrade is not retried automatically"
        );
    }
}

/// Describes the running etcd as if this keeper had started it.
fn inherit(keeper: &Keeper, inherited: &InheritedEtcd) -> Result<Inherited, InheritError> {
    let (state, uptime) = (&keeper.file.state, Duration::from_secs(inherited.ran_seconds));
    let etcd = Child::inherit(inherited.pid, &keeper.args.etcd, uptime)?;
    // This is the order that the previous keeper followed. The loop acts on any newer one.
    let mut order =
        state.last_order.as_deref().cloned().ok_or(InheritError::Incomplete("desired state"))?;
    // That order may have settings for which etcd has not been restarted yet.
    if let Some(settings) = &state.runs_with {
        order.etcd = settings.clone();
    }
    let version = state.etcd_version.as_deref().and_then(parse_version);
    let version = version.ok_or(InheritError::Incomplete("etcd version"))?;
    let owner = identity::parse(&inherited.cluster_id, &inherited.member_id)
        .ok_or(InheritError::Incomplete("IDs"))?;
    let output = CapturedOutput::resume(&keeper.paths);
    let running = Running { etcd, order, owner, first_start: None, output, was_ready: true };
    Ok(Inherited { running, version })
}

impl Inherited {
    /// Records the etcd as this keeper's.
    pub fn resume(self, keeper: &mut Keeper) -> Running {
        let Self { running, version } = self;
        let pid = running.etcd.pid();
        tracing::info!(pid, member = %running.owner.member, "inherited the running etcd");
        keeper.version = Some(version);
        keeper.file.state.runs_with = Some(running.order.etcd.clone());
        keeper.file.state.etcd_pid = Some(pid);
        // A state file from before format 6, as on an old disk, lacks the CA.
        let recorded = keeper.file.state.loaded_ca.take();
        keeper.file.state.loaded_ca =
            recorded.or_else(|| etcd_operator_node::ca::read(&keeper.paths));
        keeper.publish(KeeperPhase::Running, KeeperReason::TakenOver, "");
        running
    }
}

#[cfg(test)]
mod tests {
    use etcd_operator_node::contract::Upgrade;

    use super::*;

    fn settled(step: UpgradeStep, own: &str, boot_id: &str) -> Option<(UpgradeStep, String)> {
        let upgrade = Upgrade {
            to: "new".into(),
            step,
            message: String::new(),
            etcd: None,
            boot_id: "b1".into(),
        };
        let mut state = State { upgrade: Some(upgrade), ..State::default() };
        settle_unfinished(&mut state, boot_id, || Ok(own.to_owned()));
        state.upgrade.map(|upgrade| (upgrade.step, upgrade.message))
    }

    #[test]
    fn an_unfinished_upgrade_is_settled_at_the_next_start() {
        for step in [UpgradeStep::Started, UpgradeStep::Probation] {
            let (result, why) = settled(step, "old", "b1").unwrap();
            assert!(result == UpgradeStep::Refused && why.contains("during its probation"));
            assert_eq!(
                settled(step, "new", "b1").unwrap().0,
                UpgradeStep::Done,
                "it was interrupted after the rename"
            );
            assert_eq!(settled(step, "old", "b2"), None, "a power loss is not the binary's fault");
        }
        for step in [UpgradeStep::Done, UpgradeStep::Refused] {
            assert_eq!(settled(step, "old", "b2").unwrap().0, step);
        }
    }
}
