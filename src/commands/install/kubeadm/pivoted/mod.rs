//! `release` for a cluster of `boot`. It runs on each control-plane node in turn.
//!
//! A run checks the cluster ([`observed`]) and the node ([`prepare`]), takes the node from the
//! operator, and changes its files ([`steps`]). The last run removes the operator ([`finish`]). Each
//! step follows from the node's files and from `spec.selfHosted.release`, so a repeated run continues.

mod api_server;
mod change;
mod config;
pub(super) mod finish;
mod machine;
mod node;
mod observed;
mod prepare;
mod steps;
#[cfg(test)]
mod testing;

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use etcd_operator_api::{EtcdCluster, EtcdMember};
use etcd_operator_backup::{DiskReserve, ENCRYPTED, take_plain};
use etcd_operator_command::output::{errln, say};
use etcd_operator_etcd::client::{EtcdClient, Tls};
use etcd_operator_node::ca_keys;
use etcd_operator_node::contract::{Paths, StaticPod};
use etcd_operator_node::disk::LOG_RESERVE;
use etcd_operator_types::json::set;
use etcd_operator_types::names::CLUSTER_LABEL;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt as _};
use serde_json::{Value, json};

use self::machine::{Host, until};
use self::node::{Node, Stage};
use self::observed::Observed;
use self::steps::{Event, Machine as _, Prepared};
use super::error::KubeadmError;
use super::local::LocalArgs;
use crate::error::InstallError;
use crate::installed::Installed;
use crate::objects;
use crate::paths::NodePath;
use crate::retry::{self, retried};

type Result<T = ()> = std::result::Result<T, KubeadmError>;

/// How long the API and the controller may take to respond.
const API_TIMEOUT: Duration = Duration::from_secs(120);

/// The flags that apply to a cluster of `boot`.
pub(super) struct Options {
    pub(super) allows_pause: bool,
    pub(super) is_check_only: bool,
    pub(super) timeout: Duration,
}

/// Confirms or undoes an interrupted change on this node. It needs no API.
pub(super) async fn settle(flags: &LocalArgs, timeout: Duration) -> Result {
    let node = &Node {
        cluster: flags.cluster.clone(),
        paths: flags.paths(),
        static_pods: flags.static_pod_path.clone(),
        keys: ca_keys::ROOT.into(),
    };
    let is_pending =
        node.stage() == Some(Stage::Linked) || node.saved_api_server_manifest().exists();
    if !is_pending || !node.paths.order().exists() || node.paths.kubeadm_flag().exists() {
        return Ok(());
    }
    let _lock = lock(node)?;
    steps::settle(node, &mut Host { node, client: None, other_api_servers: Vec::new(), timeout })
        .await
}

/// Releases this node. If it is the last, removes the operator.
pub(super) async fn release(
    client: &Client,
    installed: &Installed,
    name: &str,
    options: &Options,
) -> Result {
    let api = Api::<EtcdCluster>::namespaced(client.clone(), &installed.namespace);
    let mut run = Run {
        observed: Observed::read(client, installed, read(&api, name).await?).await?,
        node: &node_of(installed, name),
        client,
        api,
        options,
    };
    let refusals = run.observed.refusals();
    if !refusals.is_empty() {
        return Err(InstallError::Checks(refusals).into());
    }
    if run.observed.release().is_none() || !run.observed.remaining().is_empty() {
        run.release_node().await?;
    }
    if options.is_check_only {
        say!("Checks passed; nothing was changed.");
    } else if let Some(next) = run.observed.remaining().first() {
        say!("Next: run this command on {next}. Do not use kubeadm until all nodes are released.");
    } else {
        finish::delete_cluster(client, &run.observed.cluster).await?;
        finish::remove_operator(client, &installed.namespace).await?;
    }
    Ok(())
}

async fn read(api: &Api<EtcdCluster>, name: &str) -> Result<EtcdCluster> {
    let cluster = retried(|| api.get(name)).await;
    Ok(cluster.map_err(InstallError::api(format!("cannot read EtcdCluster {name}")))?)
}

/// This machine's files, at the paths of the installation.
fn node_of(installed: &Installed, cluster: &str) -> Node {
    let path = |which: NodePath| {
        let configured = which.installed(installed.agent.as_ref(), &installed.settings);
        PathBuf::from(configured.as_deref().unwrap_or(which.default_path()))
    };
    let (operator_root, data_root) = (path(NodePath::OperatorRoot), path(NodePath::DataRoot));
    Node {
        cluster: cluster.to_owned(),
        paths: Paths::new(&operator_root, &data_root, &installed.namespace, cluster),
        static_pods: path(NodePath::StaticPods),
        keys: ca_keys::ROOT.into(),
    }
}

/// Keeps a second run on this node out while the result is held.
fn lock(node: &Node) -> Result<File> {
    let dir = File::open(&node.static_pods).ok().filter(|dir| dir.try_lock().is_ok());
    dir.ok_or_else(|| {
        KubeadmError::refused("this command already runs on this node; wait for its end")
    })
}

/// One run of the command.
struct Run<'a> {
    client: &'a Client,
    api: Api<EtcdCluster>,
    observed: Observed,
    node: &'a Node,
    options: &'a Options,
}

impl Run<'_> {
    async fn release_node(&mut self) -> Result {
        let node = self.node;
        let Some((name, stage)) = node.name().zip(node.stage()) else {
            return Err(KubeadmError::refused(format!(
                "this machine has no member of the cluster, or you are not root; run this command as \
                 root on each control-plane node in turn: {}",
                self.observed.remaining().join(", ")
            )));
        };
        if self.observed.release().is_some_and(|release| release.done.contains(&name)) {
            say!("{name} is released already.");
            return Ok(());
        }
        let _lock = lock(node)?;
        let Options { allows_pause, timeout, .. } = *self.options;
        let other_api_servers =
            if allows_pause { Vec::new() } else { self.observed.api_servers_without(&name) };
        let mut host = Host { node, client: Some(self.client), other_api_servers, timeout };
        let prepared = self.check(&name, stage, &mut host).await?;
        if self.options.is_check_only {
            return Ok(());
        }
        self.begin(&name).await?;
        let switched = match prepared {
            Some(prepared) => steps::switch_member(node, prepared, &mut host).await,
            None => steps::settle(node, &mut host).await,
        };
        if matches!(switched, Err(KubeadmError::Undone(_)))
            && config::is_of_boot(&self.observed.config)
            && let Err(error) = self.give_up(&mut host).await
        {
            errln!("Warning: {error}");
        }
        switched?;
        say!("kubeadm's pod runs the member on {name}.");
        self.switch_config().await?;
        // A change of the leader can fail the writes of an API server that has no relay. So it comes
        // while all have one, and the members that restart later are followers.
        if self.observed.release().is_some_and(|release| release.done.is_empty())
            && node.manifest_of(StaticPod::Relay).exists()
            && let Err(error) = host.take_leadership().await
        {
            errln!("Warning: the member on {name} has not become the leader: {error}");
        }
        steps::switch_api_server(node, &mut host).await?;
        say!("The API server on {name} uses that member.");
        steps::clean_up(node, &mut host).await?;
        if node.paths.data.exists() {
            errln!(
                "Note: {} has data of earlier members, which you may delete.",
                node.paths.data.display()
            );
        }
        self.end(&name).await
    }

    /// Returns kubeadm's files if the keeper still has the member.
    async fn check(
        &self,
        name: &str,
        stage: Stage,
        host: &mut Host<'_>,
    ) -> Result<Option<Prepared>> {
        let current = self.observed.current();
        if let Some(other) = current.filter(|other| *other != name) {
            return Err(KubeadmError::refused(format!(
                "the release of {other} has not finished; run this command there first"
            )));
        }
        let of_cluster =
            self.observed.cluster.status.as_ref().and_then(|status| status.cluster_id.as_ref());
        let is_known = match self.node.order() {
            Ok(order) => {
                order.cluster_id.as_ref() == of_cluster
                    && (stage == Stage::Keeper || current.is_some())
            }
            Err(_) => stage == Stage::Kubeadm && current.is_some(),
        };
        if !is_known || !self.observed.remaining().contains(&name) {
            return Err(KubeadmError::refused(format!(
                "this machine, {name}, has no member of the cluster that the kubeconfig names; run \
                 `export KUBECONFIG=/etc/kubernetes/admin.conf`"
            )));
        }
        if stage != Stage::Keeper {
            return Ok(None);
        }
        if self.observed.pauses() && !self.options.allows_pause {
            return Err(KubeadmError::refused(
                "the API would pause: no quorum remains while a member restarts, for up to about 30 s; \
                 accept that with --allow-pause, or use three control-plane nodes",
            ));
        }
        self.record(
            &self.observed.cluster,
            &json!({"node": name}),
            &PatchParams::default().dry_run(),
        )
        .await?;
        let prepared = prepare::prepare(self.node, name, &self.observed.config).await;
        let prepared = prepared.map_err(KubeadmError::refused)?;
        for event in [Event::MembersAreHealthy, Event::OtherApiServersServe] {
            host.wait(event).await.map_err(KubeadmError::refused)?;
        }
        Ok(Some(prepared))
    }

    /// Takes the node from the operator. The controller is paused, and an agent without an EtcdMember
    /// leaves its node alone.
    async fn begin(&mut self, name: &str) -> Result {
        let cluster = self.node.cluster.as_str();
        let is_first = self.observed.release().is_none();
        if is_first {
            let file = self.take_snapshot().await.map_err(|why| {
                KubeadmError::refused(format!("the snapshot before the release has failed: {why}"))
            })?;
            say!("Saved a snapshot in {}.", file.display());
        }
        if self.observed.current().is_none() {
            self.change_progress(&json!({"node": name})).await?;
        }
        if is_first {
            let generation = self.observed.cluster.metadata.generation;
            let has_paused = async || {
                let status = self.api.get(cluster).await?.status.unwrap_or_default();
                let has_seen = Some(status.observed_generation) >= generation;
                if has_seen { Ok(()) } else { Err("see `kubectl etcd status`".into()) }
            };
            until("the controller to pause", API_TIMEOUT, has_paused)
                .await
                .map_err(KubeadmError::Step)?;
        }
        let namespace = self.observed.cluster.namespace().unwrap_or_default();
        let members = Api::<EtcdMember>::namespaced(self.client.clone(), &namespace);
        let deleted = async {
            for member in
                objects::list(members.clone(), &format!("{CLUSTER_LABEL}={cluster}")).await?
            {
                if member.spec.node_name == name {
                    retry::delete(&members, &member).await?;
                }
            }
            Ok(())
        };
        Ok(deleted
            .await
            .map_err(InstallError::api(format!("cannot delete the EtcdMember of {name}")))?)
    }

    /// Gives the cluster back to the operator after a rollback of the first member. The controller
    /// creates the node's EtcdMember again.
    async fn give_up(&self, host: &mut Host<'_>) -> Result {
        self.until_api_responds().await?;
        let patch = json!({"spec": {"paused": false, "selfHosted": {"release": null}}});
        let resumed = retry::merge(&self.api, &self.node.cluster, &patch).await;
        resumed.map_err(InstallError::api("cannot unpause the EtcdCluster"))?;
        say!("The operator manages the cluster again.");
        steps::remove_link(self.node, host).await
    }

    async fn take_snapshot(&self) -> std::result::Result<PathBuf, Box<dyn std::error::Error>> {
        let (dir, recipients) =
            (self.node.paths.snapshots(), self.observed.cluster.spec.recipients());
        let file = dir.join(format!(
            "before-release.db{}",
            if recipients.is_empty() { "" } else { ENCRYPTED }
        ));
        std::fs::create_dir_all(&dir)?;
        let tls = Tls::read(&self.node.paths.pki())?;
        let etcd = EtcdClient::new(&self.node.order()?.etcd.client_url, &tls).await?;
        let reserve = DiskReserve { dir, percent: 0, bytes: 2 * LOG_RESERVE };
        take_plain(&etcd, &file, &recipients, &reserve).await?;
        Ok(file)
    }

    /// Tells kubeadm that its etcd is local. It is read again, because the API may have paused.
    async fn switch_config(&self) -> Result {
        self.until_api_responds().await?;
        let current = config::read(self.client).await?.unwrap_or_default();
        if current.pointer("/etcd/external").is_some() {
            let local = prepare::local_config(self.node, &current).map_err(KubeadmError::Step)?;
            config::write(self.client, &local).await?;
        }
        Ok(())
    }

    async fn end(&mut self, name: &str) -> Result {
        self.until_api_responds().await?;
        let mut done =
            self.observed.release().map(|release| release.done.clone()).unwrap_or_default();
        done.push(name.to_owned());
        self.change_progress(&json!({"node": null, "done": done})).await?;
        say!("{name} is released.");
        Ok(())
    }

    async fn until_api_responds(&self) -> Result {
        let responds = async || Ok(self.api.get(&self.node.cluster).await.map(drop)?);
        until("the API", API_TIMEOUT, responds).await.map_err(KubeadmError::Step)
    }

    /// Writes `spec.selfHosted.release` by compare-and-swap, so that two nodes cannot both begin.
    async fn change_progress(&mut self, release: &Value) -> Result {
        let known = self.observed.release().cloned();
        loop {
            let current = read(&self.api, &self.node.cluster).await?;
            let is_same_spec =
                current.metadata.generation == self.observed.cluster.metadata.generation;
            if current.spec.release() != known.as_ref() || known.is_none() && !is_same_spec {
                return Err(KubeadmError::Step("the EtcdCluster has changed meanwhile".into()));
            }
            if let Some(written) = self.record(&current, release, &PatchParams::default()).await? {
                self.observed.cluster = written;
                return Ok(());
            }
        }
    }

    /// Returns `None` if `cluster` is outdated, as after each write of its status.
    async fn record(
        &self,
        cluster: &EtcdCluster,
        release: &Value,
        params: &PatchParams,
    ) -> Result<Option<EtcdCluster>> {
        let mut patch = json!({"spec": {"paused": true, "selfHosted": {"release": release}}});
        if !params.dry_run {
            set(&mut patch, "/metadata/resourceVersion", cluster.resource_version());
        }
        let name = cluster.name_any();
        match retry::patch(&self.api, &name, params, &Patch::Merge(&patch)).await {
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(None),
            Err(error) => {
                Err(InstallError::api(format!("cannot write EtcdCluster {name}"))(error).into())
            }
            Ok(written) if written.spec.release().is_some() => Ok(Some(written)),
            Ok(_) => Err(KubeadmError::refused(
                "the installed operator is too old; upgrade it first with `etcd-operator install`",
            )),
        }
    }
}
