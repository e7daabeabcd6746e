//! What a new keeper must show before it becomes the binary that the kubelet starts: that it keeps
//! running, and that its etcd and the node's API server are served as they were before.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use etcd_operator_node::binary::OWN;
use etcd_operator_node::contract::{Order, Paths, Run, UpgradeStep};
use etcd_operator_node::files::{sync_dir, temporary};
use etcd_operator_node::relay;

use super::outgoing::inherited_etcd;
use super::{probation_marker, roll_back};
use crate::clock::instant;
use crate::keeper::{Keeper, Probation};
use crate::probes::Readiness;
use crate::process::running::Running;

/// A keeper gives up after so many times the length of its probation.
const PATIENCE: u32 = 3;

impl Keeper {
    pub fn start_probation(&mut self) {
        let (now, length) = (instant(), self.args.timing.probation);
        let (until, deadline) = (now + length, now + length * PATIENCE);
        self.upgrade.probation =
            Some(Probation { until, deadline, inherited: None, had_api_server: None });
    }

    /// Starts the probation over after etcd has exited, if this keeper is on probation.
    pub fn restart_probation(&mut self) {
        let Some(probation) = &mut self.upgrade.probation else { return };
        probation.until = instant() + self.args.timing.probation;
        if probation.inherited.is_some() && instant() >= probation.deadline {
            self.give_up("etcd kept exiting", None);
        }
    }

    /// Returns whether this keeper was on probation.
    pub fn end_probation(&mut self) -> bool {
        let _ = fs::remove_file(probation_marker(&self.args));
        self.upgrade.probation.take().is_some()
    }

    pub(super) async fn advance_probation(&mut self, running: Option<&Running>) {
        let Some(probation) = &mut self.upgrade.probation else { return };
        if probation.had_api_server.is_none() {
            let had_api_server = is_api_server_served(&self.paths).await;
            tracing::info!(had_api_server, "on probation");
            probation.had_api_server = Some(had_api_server);
        }
        if instant() < probation.until {
            return;
        }
        let is_to_run = |order: &Order| order.run == Run::Run && order.release.is_none();
        let needs_etcd =
            probation.inherited.is_some() && self.order.as_ref().is_some_and(is_to_run);
        let is_ready = running.is_some() && self.health.readiness() == Readiness::Ready;
        let is_untouched = running.is_some_and(|it| Some(it.etcd.pid()) == probation.inherited);
        if is_untouched && !is_ready {
            // It has lost its quorum, or hangs. That is neither this keeper's fault nor a proof.
            probation.deadline = instant() + self.args.timing.probation * PATIENCE;
        }
        let missing = if needs_etcd && !is_ready {
            "etcd was not ready"
        } else if needs_etcd
            && probation.had_api_server == Some(true)
            && !is_api_server_served(&self.paths).await
        {
            "the node's API server was not served"
        } else {
            return self.pass_probation();
        };
        probation.until = instant() + self.args.timing.ready_poll;
        if instant() >= probation.deadline {
            self.give_up(missing, running);
        }
    }

    fn pass_probation(&mut self) {
        if let Err(error) = install_own_binary(&self.paths) {
            tracing::error!(%error, "cannot install the new keeper as bin/keeper; retrying");
            if let Some(probation) = &mut self.upgrade.probation {
                probation.until = instant() + self.args.timing.probation;
            }
            return;
        }
        self.end_probation();
        if let Some(upgrade) = &mut self.file.state.upgrade {
            upgrade.step = UpgradeStep::Done;
            tracing::info!(
                binary = upgrade.to,
                "keeper upgrade finished; this keeper is now bin/keeper"
            );
        }
        self.save("keeper upgrade finished");
    }

    /// Becomes the old keeper again, which adopts etcd. It returns only if the state cannot be
    /// saved, because the old keeper would then not know of its etcd.
    fn give_up(&mut self, why: &str, running: Option<&Running>) {
        let before = self.file.state.upgrade.clone();
        if let Some(upgrade) = &mut self.file.state.upgrade {
            (upgrade.step, upgrade.etcd) = (UpgradeStep::Refused, running.map(inherited_etcd));
            upgrade.message = format!("{why} during its probation");
        }
        if !self.save("keeper upgrade failed") {
            self.file.state.upgrade = before;
            return;
        }
        tracing::error!(why, "the probation has failed; rolling back to bin/keeper");
        self.end_probation();
        roll_back(&self.paths)
    }
}

async fn is_api_server_served(paths: &Paths) -> bool {
    let Some(port) = relay::port(&paths.dir) else { return false };
    relay::fetch(port).await.is_some_and(|status| status.serves_api_server)
}

/// Makes this process's binary `bin/keeper`.
fn install_own_binary(paths: &Paths) -> io::Result<()> {
    let (own, next) = (Path::new(OWN), paths.keeper_next());
    let inode = |path: &Path| fs::metadata(path).map(|m| (m.dev(), m.ino()));
    if inode(&next).ok() == Some(inode(own)?) {
        fs::rename(next, paths.keeper())?;
    } else {
        // The agent has staged a later binary, which has not had its probation.
        let temporary = temporary(&paths.keeper());
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o755)
            .open(&temporary)?;
        io::copy(&mut File::open(own)?, &mut file)?;
        file.sync_all()?;
        fs::rename(temporary, paths.keeper())?;
    }
    sync_dir(&paths.bin())
}
