//! Stops and starts kubeadm's control-plane pods, by moving their manifests between the kubelet's
//! directory and [`STOPPED_PODS`], and observes whether they serve.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_etcd::client::EtcdClient;
use etcd_operator_node::control_plane::{ApiServer, START_TIMEOUT, end_processes};
use etcd_operator_node::files::PathError;
use etcd_operator_node::kubeadm::Manifest;

use super::checks;
use super::data::rename;
use super::error::Cause;
use super::journal::{Served, Service, time_for_file_name};
use crate::access::Access;
use crate::local::{CONTROL_PLANE, Machine, STATIC_PODS, STOPPED_PODS};

/// For how long a program is ended again if something keeps starting it.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
/// For how long etcd must be absent. The kubelet may be starting a container when its manifest goes.
const QUIET: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(500);

pub(super) struct Pods<'a> {
    pub(super) machine: &'a Machine,
    pub(super) access: &'a Access,
}

impl Pods<'_> {
    /// Whether a repair has moved the pod's manifest away. The administrator may have written another.
    pub(super) fn has_saved_manifest(&self, pod: &str) -> bool {
        self.manifest(STOPPED_PODS, pod).exists()
    }

    /// Whether a repair has moved the pod's manifest away, and the kubelet has no other.
    pub(super) fn is_stopped(&self, pod: &str) -> bool {
        self.has_saved_manifest(pod) && !self.manifest(STATIC_PODS, pod).exists()
    }

    /// Takes all manifests of the control plane away from the kubelet.
    pub(super) fn remove_manifests(&self) -> Result<(), PathError> {
        for pod in self.with_manifest() {
            let active = self.manifest(STATIC_PODS, pod);
            let stopped = self.manifest(STOPPED_PODS, pod);
            // A manifest from an earlier repair may have settings that its replacement lacks.
            if stopped.exists() && fs::read(&stopped).ok() != fs::read(&active).ok() {
                rename(&stopped, &stopped.with_added_extension(time_for_file_name()))?;
            }
            rename(&active, &stopped)?;
        }
        Ok(())
    }

    /// Gives a pod's manifest back to the kubelet, unless the administrator has put one there.
    pub(super) fn restore_manifest(&self, pod: &str) -> Result<(), PathError> {
        if !self.is_stopped(pod) {
            return Ok(());
        }
        rename(&self.manifest(STOPPED_PODS, pod), &self.manifest(STATIC_PODS, pod))
    }

    /// Ends the processes of a pod whose manifest is gone.
    pub(super) async fn stop_processes(&self, program: &'static str) -> Result<(), Cause> {
        let started = clock::instant();
        let mut last_seen = started;
        while started.elapsed() < STOP_TIMEOUT {
            let processes = self.machine.processes_of(program);
            if !processes.is_empty() {
                end_processes(&processes).await.map_err(|_| Cause::StillRunning(program))?;
                last_seen = clock::instant();
            } else if program != "etcd" || last_seen.elapsed() >= QUIET {
                return Ok(());
            } else {
                clock::sleep(POLL).await;
            }
        }
        Err(Cause::StillRunning(program))
    }

    /// The state of a control plane whose etcd is known to serve.
    pub(super) async fn what_serves(&self) -> Served {
        let service = match self.api_server() {
            Ok(Some(server)) if server.check_ready().await.is_ok() => Service::Api,
            Ok(_) | Err(_) => Service::Etcd,
        };
        Served { service, pods: self.with_manifest().map(str::to_owned).collect() }
    }

    /// What must serve in the end: the API, or only etcd on a node without an API server.
    pub(super) fn expected_service(&self) -> Result<Service, Cause> {
        Ok(if self.api_server()?.is_some() { Service::Api } else { Service::Etcd })
    }

    pub(super) async fn until_serving(&self, service: Service) -> Result<(), Cause> {
        checks::kubelet(self.machine)?;
        if let Service::Api = service
            && let Some(server) = self.api_server()?
        {
            return Ok(server.until_ready().await?);
        }
        let started = clock::instant();
        while self.etcd_client().await.is_none() {
            if started.elapsed() > START_TIMEOUT {
                return Err(Cause::EtcdSilent);
            }
            clock::sleep(POLL).await;
        }
        Ok(())
    }

    /// A client of this machine's etcd, if that responds.
    pub(super) async fn etcd_client(&self) -> Option<EtcdClient> {
        for url in self.machine.etcd.as_ref()?.program.client_urls() {
            if let Ok(client) = self.access.connect(&url).await
                && client.status(self.access.timeout).await.is_ok()
            {
                return Some(client);
            }
        }
        None
    }

    fn api_server(&self) -> Result<Option<ApiServer>, Cause> {
        let file = self.manifest(STATIC_PODS, "kube-apiserver");
        let manifest = Manifest::read(&file)
            .map_err(|why| Cause::Manifest(format!("{}: {why}", file.display())))?;
        Ok(manifest.map(|manifest| ApiServer::new(&self.machine.path("/"), manifest)))
    }

    /// The pods whose manifests the kubelet has.
    fn with_manifest(&self) -> impl Iterator<Item = &'static str> {
        CONTROL_PLANE.into_iter().filter(|pod| self.manifest(STATIC_PODS, pod).exists())
    }

    fn manifest(&self, dir: &str, pod: &str) -> PathBuf {
        self.machine.path(format!("{dir}/{pod}.yaml"))
    }
}
