//! `etcd-operator boot`: writes what a node needs before its installer starts an API server.
//!
//! On the `first` node that is the `certificates`, boot etcd's `manifest`, the relay, and the
//! configuration for `kubeadm`. On a node that is to `join`, it is only the relay. `traces` finds what
//! earlier runs and other clusters have left, so that no empty etcd takes the place of a used one. On a
//! running node, `join_commands` prints what a further node has to run.

mod addresses;
mod args;
mod certificates;
mod error;
mod etcd_version;
mod first;
mod installed_kubeadm;
mod join;
mod join_commands;
mod kubeadm;
mod kubelet;
mod manifest;
mod traces;
mod warnings;

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use etcd_operator_command::runtime;
use etcd_operator_node::files::{sync_parent, write_text};

pub use self::args::BootArgs;
use self::error::{BootError, Result};
use crate::node_relay::NodeRelay;

/// Runs the command.
pub fn main(args: &BootArgs) -> ExitCode {
    runtime::command("etcd-operator boot", async {
        let relay = NodeRelay::new(&args.node);
        if args.node.host_root.is_none() && !rustix::process::geteuid().is_root() {
            return Err(BootError::Refused(
                "it reads and writes the node's files; run it as root".into(),
            ));
        }
        if args.print_join_command {
            return join_commands::print(args, &relay).await.map(|()| 0);
        }
        traces::check_no_other_etcd(args, &relay)?;
        if args.join.is_empty() {
            first::prepare(args, &relay).await?;
        } else {
            join::prepare(args, &relay).await?;
        }
        Ok(0)
    })
}

/// A file that is to be written, by its path on the node.
struct NewFile {
    path: PathBuf,
    content: String,
}

impl NewFile {
    fn write(&self, relay: &NodeRelay<'_>) -> Result<()> {
        let path = relay.args.local_path(&self.path);
        path.parent().map(create_dir).transpose()?;
        write_text(&path, self.content.as_bytes()).map_err(BootError::writing(&path))
    }
}

/// Creates a directory that only root can enter, unless it exists. Missing parents get the usual mode.
fn create_dir(dir: &Path) -> Result<()> {
    let create = || {
        dir.parent().map(fs::create_dir_all).transpose()?;
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        sync_parent(dir)
    };
    create().map_err(BootError::writing(dir))
}
