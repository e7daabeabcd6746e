//! The loop that runs while etcd does.

use std::convert::Infallible;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;

use etcd_operator_types::KeeperReason;

use super::cluster_checks::ClusterChecks;
use super::order_checks::OrderChecks;
use super::poller::Poller;
use super::stop::StopCause;
use super::takeover::RELAY_POLL;
use crate::clock::instant;
use crate::keeper::{Keeper, Next};
use crate::probes::Readiness;
use crate::process::events::Event;
use crate::process::readiness::ReadinessWatch;
use crate::process::running::Running;
use crate::upgrade::Interruption;

impl Keeper {
    /// Supervises etcd until it has exited or has been stopped.
    pub(super) async fn supervise_etcd(&mut self, mut running: Running) -> Next {
        let (port, interval) = (running.order.etcd.metrics_port, self.args.timing.ready_poll);
        let _readiness = ReadinessWatch::start(port, interval, Arc::clone(&self.health));
        let mut order = OrderChecks::new(self);
        let mut cluster = ClusterChecks::new(self, &running);
        let Break(cause) = self.monitor(&mut running, &mut order, &mut cluster).await;
        match cause {
            StopCause::Exited(exit) => self.handle_exit(running, exit),
            StopCause::Terminated => self.shut_down(&running.etcd).await,
            StopCause::Stop(reason) => self.stop(&running.etcd, reason).await,
            StopCause::Drain(id) => self.drain(&running, &id).await,
            StopCause::Release => self.release(&running).await,
            StopCause::Superseded(record) => {
                tracing::warn!(
                    lineage = record.lineage,
                    cluster = record.cluster_id,
                    "the cluster was recovered on another node"
                );
                self.record_successor(&record);
                self.stop(&running.etcd, KeeperReason::Superseded).await
            }
        }
    }

    /// Runs the checks in turn until one of them finds a cause to stop. The checks send their
    /// requests in the background, so a round normally only waits in `wait_for_signal`.
    async fn monitor(
        &mut self,
        running: &mut Running,
        order: &mut OrderChecks,
        cluster: &mut ClusterChecks,
    ) -> ControlFlow<StopCause, Infallible> {
        // An adopted etcd may have exited before this keeper listened for SIGCHLD.
        check_exit(running)?;
        let mut is_order_new = true;
        let mut relay = Poller::new(RELAY_POLL);
        loop {
            if is_order_new {
                self.apply_order(running, order)?;
            }
            self.check_drain_request(running, order).await?;
            self.wait_for_signal(running).await?;
            self.track_readiness_and_output(running);
            self.check_recovery_request(running, cluster).await?;
            self.write_lineage_record(running, cluster).await;
            is_order_new = self.reload_order();
            self.advance_trial(running, &mut relay).await;
            self.check_custody(running)?;
            if !is_order_new {
                self.check_upgrade_request(running).await?;
            }
            self.check_restart_request(running, order).await?;
            self.advance_watermark(running, cluster).await;
            self.check_membership(running, cluster).await?;
            self.confirm_peers(running, cluster).await?;
            self.check_for_successor(running, cluster).await?;
        }
    }

    /// Waits for a signal, but not longer than the order's poll interval.
    async fn wait_for_signal(&mut self, running: &Running) -> ControlFlow<StopCause> {
        match self.events.next(instant() + self.args.timing.order_poll).await {
            Event::Terminate => Break(StopCause::Terminated),
            Event::ChildExited => check_exit(running),
            Event::Timeout => Continue(()),
        }
    }

    fn track_readiness_and_output(&self, running: &mut Running) {
        running.was_ready |= self.health.readiness() == Readiness::Ready;
        if let Some(output) = &mut running.output {
            output.forward();
        }
    }

    /// Loads the order file if it has changed. Returns whether a different order is now in effect.
    fn reload_order(&mut self) -> bool {
        if !self.order_file_changed() {
            return false;
        }
        let changed = self.load_order();
        self.save("desired state");
        changed
    }

    async fn check_upgrade_request(&mut self, running: &Running) -> ControlFlow<StopCause> {
        match self.advance_upgrade(Some(running)).await {
            None => Continue(()),
            Some(Interruption::Terminated) => Break(StopCause::Terminated),
            Some(Interruption::EtcdExited(exit)) => Break(StopCause::Exited(exit)),
        }
    }
}

fn check_exit(running: &Running) -> ControlFlow<StopCause> {
    running.etcd.reap().map_or(Continue(()), |exit| Break(StopCause::Exited(exit)))
}
