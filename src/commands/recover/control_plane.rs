//! This node's Kubernetes control plane, as far as it runs on the cluster that is recovered.
//!
//! The API server is restarted, because its caches hold data from before the recovery. After a partial
//! result the controller manager stays stopped, because it deletes the objects whose owner is lost.

use std::fs;
use std::path::{Path, PathBuf};

use etcd_operator_node::contract::Paths;
use etcd_operator_node::control_plane::{
    ApiServer, ApiServerError, Process, Processes, end_processes, restart_api_servers,
};
use etcd_operator_node::kubeadm::Manifest;
use etcd_operator_node::{files, relay};
use etcd_operator_types::inspection::Report;
use etcd_operator_types::url;

use crate::error::RecoverError;

pub(crate) const ROOT: &str = "/";
const CONTROLLER_MANAGER: &str = "kube-controller-manager";

/// The static pods of a node whose API servers use the cluster.
pub(crate) struct ControlPlane<'a> {
    static_pods: &'a Path,
}

impl<'a> ControlPlane<'a> {
    /// Returns `None` unless the directory has API servers, and all of them use this cluster.
    pub(crate) fn find(static_pods: &'a Path, paths: &Paths, report: &Report) -> Option<Self> {
        let relay_port = relay::port(&paths.dir);
        let uses_cluster = |server: &ApiServer| {
            let urls = server.etcd_servers();
            urls.iter().any(|url| leads_to_member(url, &report.own_endpoint, relay_port))
        };
        let servers = ApiServer::all(Path::new(ROOT), static_pods);
        (!servers.is_empty() && servers.iter().all(uses_cluster)).then_some(Self { static_pods })
    }

    /// Checks that an API server that is ended would start again.
    pub(crate) fn check_kubelet(&self) -> Result<(), RecoverError> {
        let has_kubelet = Processes::of_machine(Path::new(ROOT)).has_kubelet();
        if has_kubelet { Ok(()) } else { Err(RecoverError::NoKubelet) }
    }

    /// Restarts the API server, and returns its URL once it is ready.
    pub(crate) async fn restart_api_server(&self) -> Result<String, ApiServerError> {
        restart_api_servers(Path::new(ROOT), self.static_pods).await
    }

    /// Stops the controller manager, if it is a static pod.
    pub(crate) async fn stop_controller_manager(&self) -> Result<(), RecoverError> {
        move_manifest(&self.manifest(), &self.stopped_manifest())?;
        if self.is_controller_manager_stopped() {
            end_processes(&processes_of_pod(CONTROLLER_MANAGER, &self.stopped_manifest())).await?;
        }
        Ok(())
    }

    /// Undoes [`Self::stop_controller_manager`].
    pub(crate) fn start_controller_manager(&self) -> Result<(), RecoverError> {
        if self.is_controller_manager_stopped() {
            move_manifest(&self.stopped_manifest(), &self.manifest())?;
        }
        Ok(())
    }

    /// What the administrator has to do about a controller manager that a recovery has stopped.
    pub(crate) fn step_for_controller_manager(&self) -> Option<String> {
        self.is_controller_manager_stopped().then(|| {
            format!(
                "{CONTROLLER_MANAGER} is stopped on this node, because it deletes the objects whose \
                 owner is lost. Keep it stopped on the other nodes too, check the keys that were in \
                 doubt with kubectl, and then start it: mv {} {}",
                self.stopped_manifest().display(),
                self.manifest().display()
            )
        })
    }

    pub(crate) fn is_controller_manager_stopped(&self) -> bool {
        self.stopped_manifest().exists() && !self.manifest().exists()
    }

    fn manifest(&self) -> PathBuf {
        self.static_pods.join(format!("{CONTROLLER_MANAGER}.yaml"))
    }

    /// The kubelet ignores hidden files.
    fn stopped_manifest(&self) -> PathBuf {
        self.static_pods.join(format!(".{CONTROLLER_MANAGER}.stopped-by-recover"))
    }
}

/// The processes of the controller manager or the scheduler that this manifest describes.
pub(crate) fn processes_of_pod(program: &str, manifest: &Path) -> Vec<Process> {
    let mut running = Processes::of_machine(Path::new(ROOT)).on_host_network(program);
    // That of another cluster has another kubeconfig.
    if let Ok(Some(manifest)) = Manifest::read(manifest)
        && let Some(own) = manifest.arguments().get("kubeconfig")
    {
        running.retain(|process| process.arguments().get("kubeconfig") == Some(own));
    }
    running
}

/// Renames a manifest, if it exists.
fn move_manifest(from: &Path, to: &Path) -> Result<(), RecoverError> {
    if !from.exists() {
        return Ok(());
    }
    fs::rename(from, to).and_then(|()| files::sync_parent(to)).map_err(RecoverError::file(from))
}

/// Whether a URL in `--etcd-servers` is that of this node's member, or of its relay.
fn leads_to_member(server: &str, own_endpoint: &str, relay_port: Option<u16>) -> bool {
    let port_of = |address: &str| url::host_and_port(address)?.1;
    let port = port_of(server);
    let is_own_port = port.is_some() && (port == port_of(own_endpoint) || port == relay_port);
    url::canonical(server) == url::canonical(own_endpoint)
        || url::is_loopback(server) && is_own_port
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_api_server_that_lists_this_member_or_its_relay_uses_the_cluster() {
        for (server, expected) in [
            ("https://10.0.0.1:2379", true),
            ("https://localhost:2379", true),
            ("https://127.0.0.1:2377", true),
            ("https://127.0.0.1:12379", false),
            ("https://10.0.0.1:12379", false),
            ("https://10.0.0.9:2379", false),
        ] {
            let found = leads_to_member(server, "https://10.0.0.1:2379", Some(2377));
            assert_eq!(found, expected, "{server}");
        }
    }

    #[test]
    fn a_stopped_controller_manager_is_mentioned_until_it_is_started() {
        let dir = tempfile::tempdir().unwrap();
        let pods = ControlPlane { static_pods: dir.path() };
        fs::write(pods.stopped_manifest(), "stopped").unwrap();
        assert!(pods.step_for_controller_manager().unwrap().contains("start it: mv "));
        pods.start_controller_manager().unwrap();
        assert_eq!(pods.step_for_controller_manager(), None);
        // A manifest that the administrator has put there is not replaced.
        fs::write(pods.stopped_manifest(), "older").unwrap();
        pods.start_controller_manager().unwrap();
        assert_eq!(fs::read_to_string(pods.manifest()).unwrap(), "stopped");
    }
}
