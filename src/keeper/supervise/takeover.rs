//! Rehearses a takeover from kubeadm's pod, and verifies its result.

use std::time::Duration;

use etcd_operator_node::contract::Takeover;
use etcd_operator_node::files;
use etcd_operator_node::kubeadm::Listeners;
use etcd_operator_node::relay::{self, Status};
use etcd_operator_node::render::{InitialCheck, Start};
use etcd_operator_types::KeeperReason;

use super::poller::Poller;
use crate::clock::instant;
use crate::keeper::Keeper;
use crate::kubeadm::rehearsal;
use crate::kubeadm::trial::Trial;
use crate::process::running::Running;
use crate::process::version;

/// How often the relay is asked during a trial.
pub const RELAY_POLL: Duration = Duration::from_millis(250);

impl Keeper {
    /// Runs the image's etcd, and records what would make a takeover fail.
    pub(super) async fn rehearse(&mut self) {
        let mut findings = Vec::new();
        if let Err(why) = self.try_etcd().await {
            findings.push(format!("the keeper cannot run etcd: {why}"));
        }
        if let (Some(kubeadm), Some(order)) = (&self.kubeadm, &self.order)
            && self.file.state.reason() == Some(KeeperReason::StoodAside)
        {
            findings.extend(rehearsal::findings(&kubeadm.args.held, &self.paths, order));
        }
        self.file.state.kubeadm.get_or_insert_default().findings = findings;
        self.save("the rehearsal's result");
    }

    /// etcd checks its flags before it prints its version.
    async fn try_etcd(&mut self) -> Result<(), String> {
        let version = version::supported(self.version.clone(), &self.args.etcd).await;
        let version = version.map_err(|error| error.to_string())?;
        // The version shows that the image runs, which the controller needs to know first.
        self.file.state.etcd_version = Some(version.to_string());
        self.version = Some(version.clone());
        let (Some(kubeadm), Some(order)) = (&mut self.kubeadm, &self.order) else { return Ok(()) };
        let start = Start::Data(InitialCheck::On);
        let flags = kubeadm.flags(order, &version, &start, Listeners::Public, 0);
        let flags = flags.map_err(|error| error.to_string())?;
        if kubeadm.accepted_flags != flags {
            let tried = version::query_with(&self.args.etcd, flags.clone()).await;
            tried.map_err(|error| format!("{error}; correct etcd.yaml or spec.etcd"))?;
            kubeadm.accepted_flags = flags;
        }
        Ok(())
    }

    /// Starts the trial's timers if the state says that one is open.
    pub(super) fn begin_trial(&mut self) {
        let is_on_trial = self.file.state.kubeadm.as_ref().is_some_and(|state| state.is_on_trial);
        if let Some(kubeadm) = self.kubeadm.as_mut().filter(|_| is_on_trial) {
            kubeadm.trial.get_or_insert_with(|| Trial::new(instant(), &self.args.timing));
        }
    }

    /// Gathers the evidence for a takeover that is on trial, and ends a trial that has passed.
    pub(super) async fn advance_trial(
        &mut self,
        running: &Running,
        poller: &mut Poller<Option<Status>>,
    ) {
        // A keeper that was upgraded beside its running etcd has made no decision.
        self.begin_trial();
        let Some(kubeadm) = &mut self.kubeadm else { return };
        let is_covered = kubeadm.is_covered();
        let Some(trial) = &mut kubeadm.trial else { return };
        let dir = &self.paths.dir;
        if trial.awaits_etcd() && running.was_ready {
            let takeover = files::read::<Takeover>(&self.paths.takeover()).ok().flatten();
            let current = takeover.filter(|takeover| self.file.state.has_consumed(&takeover.id));
            let (took, expected) =
                (running.etcd.started.elapsed(), current.map(|it| it.connections));
            trial.note_ready(instant(), took, expected, &self.args.timing);
        }
        let ask = || {
            let port = relay::port(dir);
            tokio::spawn(async move { relay::fetch(port?).await })
        };
        if let Some(status) = poller.poll(ask).await {
            trial.note_relay(instant(), status);
        }
        // An agent of an earlier release does not wait for the trial.
        if trial.has_passed() || is_covered {
            tracing::info!("the takeover is complete");
            kubeadm.trial = None;
            self.file.state.kubeadm.get_or_insert_default().is_on_trial = false;
            self.save("takeover verified");
        }
    }
}
