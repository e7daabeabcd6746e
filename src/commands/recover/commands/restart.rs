//! `recover restart`: ends programs of this node's static pods, which the kubelet then starts again.
//!
//! A node need not have a client for its container runtime. No manifest is moved, so an interruption
//! leaves nothing to undo.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use etcd_operator_command::output::say;
use etcd_operator_node::control_plane::{
    ApiServerError, Process, Processes, STATIC_PODS, StillRunning, end_api_servers, end_processes,
};

use crate::control_plane::{ROOT, processes_of_pod};
use crate::error::RecoverError;
use crate::mode::keeper_runs_member;
use crate::target::{Target, keeper_state};

#[derive(Args)]
pub(super) struct Restart {
    /// The programs to restart.
    #[arg(required = true, value_name = "PROGRAM")]
    programs: Vec<Program>,
    #[command(flatten)]
    target: Target,
    /// The kubelet's static pod directory.
    #[arg(long, default_value = STATIC_PODS, value_name = "DIR")]
    static_pod_path: PathBuf,
}

#[derive(Clone, Copy, ValueEnum)]
enum Program {
    KubeApiserver,
    KubeControllerManager,
    KubeScheduler,
    Etcd,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RestartError {
    #[error(transparent)]
    Node(#[from] RecoverError),
    #[error(transparent)]
    ApiServer(#[from] ApiServerError),
    #[error("{0} does not exist; if the static pods are elsewhere, pass --static-pod-path")]
    NoManifest(PathBuf),
    #[error(
        "kubeadm's own pod runs etcd on this node; to restart it, move etcd.yaml out of the static \
         pod directory, wait until etcd has exited, and move the file back"
    )]
    KubeadmRunsEtcd,
    #[error("{0}; run this again as root")]
    StillRunning(#[from] StillRunning),
}

impl Restart {
    pub(super) async fn run(self) -> Result<(), RestartError> {
        if !Processes::of_machine(Path::new(ROOT)).has_kubelet() {
            return Err(RecoverError::NoKubelet.into());
        }
        let static_pods = std::path::absolute(&self.static_pod_path)
            .map_err(RecoverError::file(&self.static_pod_path))?;
        for program in &self.programs {
            let name = program.name();
            let running = match program {
                Program::KubeApiserver => {
                    // This fails if an API server responds, and its process is not found.
                    end_api_servers(Path::new(ROOT), &static_pods).await?;
                    say!("{name} is stopped, and the kubelet starts it again.");
                    continue;
                }
                Program::KubeControllerManager | Program::KubeScheduler => {
                    let manifest = static_pods.join(format!("{name}.yaml"));
                    if !manifest.exists() {
                        return Err(RestartError::NoManifest(manifest));
                    }
                    processes_of_pod(name, &manifest)
                }
                Program::Etcd => {
                    let cluster = self.target.discover()?;
                    let state = keeper_state(&cluster.paths());
                    if !state.as_ref().is_none_or(keeper_runs_member) {
                        return Err(RestartError::KubeadmRunsEtcd);
                    }
                    keepers(&cluster.paths().dir)
                }
            };
            end_processes(&running).await?;
            if running.is_empty() {
                say!("No process of {name}'s static pod was found, so none was stopped.");
            } else {
                say!("{name} is stopped, and the kubelet starts it again.");
            }
        }
        say!("If a program has crashed before, the kubelet waits up to 5 min.");
        Ok(())
    }
}

impl Program {
    fn name(self) -> &'static str {
        match self {
            Self::KubeApiserver => "kube-apiserver",
            Self::KubeControllerManager => "kube-controller-manager",
            Self::KubeScheduler => "kube-scheduler",
            Self::Etcd => "etcd",
        }
    }
}

/// The keeper of the cluster with this directory. It stops etcd before it exits. The name of its
/// binary says nothing, because that changes during an upgrade.
fn keepers(dir: &Path) -> Vec<Process> {
    let mut running = Processes::of_machine(Path::new(ROOT)).own;
    running.retain(|process| {
        process.words.get(1).is_some_and(|command| command == "keeper")
            && process.arguments().get("dir").map(Path::new) == Some(dir)
            && !process.has_own_network()
    });
    running
}
