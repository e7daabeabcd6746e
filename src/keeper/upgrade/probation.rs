//! The time that a new keeper must run before it becomes the binary that the kubelet starts.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use etcd_operator_node::binary::OWN;
use etcd_operator_node::contract::{Paths, UpgradeStep};
use etcd_operator_node::files::{sync_dir, temporary};

use crate::clock::instant;
use crate::keeper::Keeper;

impl Keeper {
    pub fn start_probation(&mut self) {
        self.upgrade.probation_until = Some(instant() + self.args.timing.probation);
    }

    /// Starts the probation over, if this keeper is on probation.
    pub fn restart_probation(&mut self) {
        if self.upgrade.probation_until.is_some() {
            self.start_probation();
        }
    }

    pub(super) fn finish_probation_if_due(&mut self) {
        if self.upgrade.probation_until.is_none_or(|until| instant() < until) {
            return;
        }
        if let Err(error) = install_own_binary(&self.paths) {
            tracing::error!(%error, "cannot install the new keeper as bin/keeper; retrying");
            return self.restart_probation();
        }
        self.upgrade.probation_until = None;
        if let Some(upgrade) = &mut self.file.state.upgrade {
            upgrade.step = UpgradeStep::Done;
            tracing::info!(
                binary = upgrade.to,
                "keeper upgrade finished; this keeper is now bin/keeper"
            );
        }
        self.save("keeper upgrade finished");
    }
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
