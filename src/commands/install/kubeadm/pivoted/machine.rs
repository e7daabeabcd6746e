//! The real node: looks at its etcd, its API server and its processes.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_command::output::errln;
use etcd_operator_command::progress::Follower;
use etcd_operator_etcd::client::{CALL_TIMEOUT, EtcdClient, MemberStatus, Tls};
use etcd_operator_etcd::http;
use etcd_operator_node::control_plane::{ApiServer, Processes, START_TIMEOUT};
use etcd_operator_node::files::at;
use etcd_operator_tls::insecure_client_config;
use etcd_operator_types::url;
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, Client, ResourceExt as _};

use super::api_server::CLIENT_PAIR;
use super::change::Change;
use super::node::{Node, RELEASED_AT, read_manifest, released_at};
use super::steps::{Event, Machine};
use crate::kubeadm::error::KubeadmError;

type Observation<T = ()> = Result<T, Box<dyn std::error::Error>>;

pub(super) struct Host<'a> {
    pub(super) node: &'a Node,
    /// Only the events about the mirror pod need the API.
    pub(super) client: Option<&'a Client>,
    /// The API servers that must serve while this node's restarts.
    pub(super) other_api_servers: Vec<SocketAddr>,
    /// The limit of each wait, unless its own is shorter.
    pub(super) timeout: Duration,
}

impl Machine for Host<'_> {
    fn apply(&mut self, change: Change) -> Result<(), KubeadmError> {
        Ok(change.apply()?)
    }

    async fn has_happened(&mut self, event: Event) -> bool {
        self.observe(event).await.is_ok()
    }

    async fn wait(&mut self, event: Event) -> Result<(), String> {
        let (what, seconds) = match event {
            Event::PodHasRun => ("the kubelet to try kubeadm's pod", 180),
            Event::MembersAreHealthy => ("all members to be healthy", 60),
            // The kubelet tries the pod about 10, 30, 70 and 150 s after its first start.
            Event::EtcdServes => ("kubeadm's pod to run the member", 200),
            Event::ApiServerServes => ("this node's API server", START_TIMEOUT.as_secs()),
            Event::OtherApiServersServe => ("the API servers of the other nodes", 60),
            Event::PodIsGone => ("the kubelet to remove kubeadm's pod", 60),
            Event::PodsHaveEnded => ("the operator's static pods to end", 180),
        };
        let timeout = self.timeout.min(Duration::from_secs(seconds));
        until(what, timeout, async || self.observe(event).await).await
    }
}

/// Polls until `observe` succeeds, and says what it is waiting for.
pub(super) async fn until(
    what: &str,
    timeout: Duration,
    observe: impl AsyncFn() -> Observation,
) -> Result<(), String> {
    let mut follower = Follower::new(timeout).printing(|_, text| errln!("{text}"));
    let mut last = String::new();
    while follower.next_poll().await {
        match observe().await {
            Ok(()) => return Ok(()),
            Err(why) => last = why.to_string(),
        }
        follower.show(format!("Waiting for {what}"));
    }
    Err(format!("waited {} s for {what}: {last}", timeout.as_secs()))
}

impl Host<'_> {
    async fn observe(&self, event: Event) -> Observation {
        match event {
            Event::PodHasRun => self.pod_has_run().await,
            Event::MembersAreHealthy => self.healthy_members().await.map(drop),
            Event::EtcdServes => self.etcd_serves().await,
            Event::ApiServerServes => self.api_server_serves().await,
            Event::OtherApiServersServe => self.other_api_servers_serve().await,
            Event::PodIsGone => self.pod_is_gone().await,
            Event::PodsHaveEnded => self.pods_have_ended(),
        }
    }

    async fn mirror_pod(&self) -> Observation<Option<Pod>> {
        let name = format!("etcd-{}", self.node.name().unwrap_or_default());
        let client = self.client.ok_or("there is no API")?.clone();
        Ok(Api::<Pod>::namespaced(client, "kube-system").get_opt(&name).await?)
    }

    async fn pod_is_gone(&self) -> Observation {
        self.mirror_pod().await?.map_or(Ok(()), |_| Err("see the kubelet's log".into()))
    }

    async fn pod_has_run(&self) -> Observation {
        let manifest = read_manifest(&self.node.etcd_manifest())?;
        let pod = self.mirror_pod().await?.ok_or("it has no mirror pod; see the kubelet's log")?;
        let name = pod.name_any();
        let is_current =
            pod.annotations().get(RELEASED_AT).map(String::as_str) == released_at(&manifest);
        let mut containers =
            pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
        if is_current && containers.any(|container| container.container_id.is_some()) {
            return Ok(());
        }
        Err(format!("it has not started; see `kubectl -n kube-system describe pod {name}`").into())
    }

    /// A client and the status of each member. A linearizable read shows that it has caught up.
    async fn healthy_members(&self) -> Observation<Vec<(EtcdClient, MemberStatus)>> {
        let tls = Tls::read(&self.node.paths.pki())?;
        let own = EtcdClient::new(&self.node.order()?.etcd.client_url, &tls).await?;
        let list = own.member_list(CALL_TIMEOUT).await?;
        let mut healthy = Vec::new();
        for member in list.members {
            let name = &member.name;
            let url = member.client_urls.first().filter(|_| !member.is_learner);
            let url = url.ok_or_else(|| format!("member {} is not a voter yet", member.id))?;
            let client = EtcdClient::new(url, &tls).await?;
            client.member_list(CALL_TIMEOUT).await?;
            let status = client.status(CALL_TIMEOUT).await?;
            let is_listed = (status.cluster_id, status.member_id) == (list.cluster_id, member.id);
            if !is_listed || !status.is_healthy() || !status.errors.is_empty() {
                return Err(format!("member {name} is not healthy {:?}", status.errors).into());
            }
            healthy.push((client, status));
        }
        Ok(healthy)
    }

    /// etcd publishes its name before it serves, and the keeper's has another one than kubeadm's.
    async fn etcd_serves(&self) -> Observation {
        let member = self.node.kubeadm_member()?;
        let read = |file: &Path| std::fs::read(file).map_err(at(file));
        let pair = member.pki_dir.with_file_name(CLIENT_PAIR);
        let tls = Tls {
            ca: read(&member.certificates.ca)?,
            cert: read(&pair.with_extension("crt"))?,
            key: read(&pair.with_extension("key"))?,
        };
        let url = url::https(member.loopback.ip(), member.loopback.port());
        let list = async { EtcdClient::new(&url, &tls).await?.member_list(CALL_TIMEOUT).await };
        let list = list.await.map_err(|error| {
            format!("{error}; see its log in /var/log/pods/kube-system_etcd-{}_*", member.name)
        })?;
        let order = self.node.order()?;
        let own = order.member_id.and_then(|id| id.parse().ok());
        let is_same_cluster =
            order.cluster_id.and_then(|id| id.parse().ok()) == Some(list.cluster_id);
        if is_same_cluster
            && list
                .members
                .iter()
                .any(|listed| Some(listed.id) == own && listed.name == member.name)
        {
            return Ok(());
        }
        Err("another etcd still has the ports".into())
    }

    async fn api_server_serves(&self) -> Observation {
        let root = Path::new("/");
        let manifest = read_manifest(&self.node.api_server_manifest())?;
        let wanted = manifest.arguments();
        let running = Processes::of_machine(root).on_host_network("kube-apiserver");
        let mut running = Vec::from_iter(running.iter().map(|process| process.arguments()));
        running.retain(|flags| flags.get("secure-port") == wanted.get("secure-port"));
        if running.is_empty()
            || running.iter().any(|flags| flags.get("etcd-servers") != wanted.get("etcd-servers"))
        {
            return Err("it does not run with its new flags; see the kubelet's log".into());
        }
        Ok(ApiServer::new(root, manifest).check_ready().await?)
    }

    /// Like a load balancer's check, this sends no credentials. A hardened API server rejects that.
    async fn other_api_servers_serve(&self) -> Observation {
        for address in &self.other_api_servers {
            let url = url::https(address.ip(), address.port());
            let request = http::get(&url, Some(insecure_client_config(None)?), "/readyz");
            let response = clock::within(CALL_TIMEOUT, request).await.and_then(Result::ok);
            if !response.is_some_and(|response| [200, 401, 403].contains(&response.status.as_u16()))
            {
                return Err(format!("{url} is not ready; repair it, or add --allow-pause").into());
            }
        }
        Ok(())
    }

    fn pods_have_ended(&self) -> Observation {
        let processes = Processes::of_machine(Path::new("/")).own;
        // This command may be the keeper's binary too.
        let others = processes.iter().filter(|process| process.id != std::process::id());
        let mut programs = others.filter_map(|process| process.words.first());
        match programs.find(|program| Path::new(program).starts_with(&self.node.paths.dir)) {
            Some(program) => Err(format!("{program} still runs; see the kubelet's log").into()),
            None => Ok(()),
        }
    }

    /// Makes this node's member the leader.
    pub(super) async fn take_leadership(&self) -> Observation {
        let own = self.node.order()?.member_id.unwrap_or_default().parse()?;
        for (client, status) in self.healthy_members().await? {
            if status.leader == Some(status.member_id) && status.member_id != own {
                client.move_leader(own).await?;
            }
        }
        Ok(())
    }
}
