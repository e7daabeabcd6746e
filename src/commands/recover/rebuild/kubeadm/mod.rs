//! Rebuilds a kubeadm cluster, adopted or not, with the phases of `kubeadm init`.
//!
//! `planning` decides everything first: `config` and `edits` give kubeadm's configuration,
//! `differences` what that cannot keep, `certificates` the files that it issues, and `lost` the objects that go. The [`Step`]s are in
//! `control_plane` and `operator`.
//!
//! The phases `upload-config`, `bootstrap-token` and `addon` are not run. The data has their
//! objects, and they would undo the administrator's changes to them.

mod addresses;
mod api;
mod certificates;
mod config;
mod confinement;
mod control_plane;
mod differences;
mod edits;
mod lost;
mod node;
mod operator;
mod planning;
mod probes;
mod program;
mod scheduling;

use std::path::Path;

use serde::{Deserialize, Serialize};

pub(super) use self::node::NewNode;
pub(super) use self::planning::plan;
use self::program::Kubeadm;
use super::args::RebuildArgs;
use super::error::Result;
use super::machine::{KUBERNETES_DIR, Machine};
use super::plan::Report;

/// The steps after the keys and the data are written.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    Certificates,
    ControlPlane,
    /// This precedes the node's label, without which none of the operator's pods can run.
    Objects,
    Controllers,
    Operator,
    Join,
}

impl Step {
    pub(super) const ALL: [Self; 6] = [
        Self::Certificates,
        Self::ControlPlane,
        Self::Objects,
        Self::Controllers,
        Self::Operator,
        Self::Join,
    ];

    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Certificates => "Issuing this node's certificates",
            Self::ControlPlane => "Starting the control plane",
            Self::Objects => "Updating the operator's objects",
            Self::Controllers => "Starting the controller manager and the scheduler",
            Self::Operator => "Starting the operator",
            Self::Join => "Preparing for the next nodes",
        }
    }

    pub(super) async fn take(
        self,
        args: &RebuildArgs,
        machine: &Machine,
        node: &NewNode,
        report: &mut Report,
    ) -> Result<()> {
        let kubeadm = Kubeadm { machine };
        let connect = || api::Session::local(args, machine, node);
        match self {
            Self::Certificates => certificates::issue(kubeadm, node).await?,
            Self::ControlPlane => control_plane::start_api(kubeadm, &connect().await?).await?,
            Self::Objects => return update_objects(&connect().await?).await,
            Self::Controllers => {
                control_plane::start_controllers(kubeadm, &connect().await?).await?;
            }
            Self::Operator => {
                let Some(cluster) = &node.cluster else { return Ok(()) };
                return operator::start(&connect().await?, cluster).await;
            }
            Self::Join if args.rehearse => return Ok(()),
            Self::Join => return control_plane::prepare_join(kubeadm, node, report).await,
        }
        // These steps have written files, which must survive a power cut if the journal does.
        let written = [Path::new(KUBERNETES_DIR), Path::new(node::KUBELET_DIR), &node.pki_dir];
        written.into_iter().try_for_each(|dir| machine.sync(dir))
    }
}

async fn update_objects(session: &api::Session<'_>) -> Result<()> {
    control_plane::admit_kubelet_client(session).await?;
    operator::suspend_backups(session).await?;
    match &session.node.cluster {
        Some(cluster) => operator::reset(session, cluster).await,
        None => Ok(()),
    }
}
