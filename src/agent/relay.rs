//! The node's relay: its files and its static pod, and its part of the status.
//!
//! The API server on the node may depend on it, so its manifest is written once, and nothing here
//! removes or restarts it.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use etcd_operator_api::member::{EtcdMember, Role};
use etcd_operator_api::relay::{RelaySpec, RelayStatus};
use etcd_operator_node::contract::Order;
use etcd_operator_node::kubeadm::{HELD, RUN_DIR};
use etcd_operator_node::order::is_self_hosted;
use etcd_operator_relay::files::{
    Config, FORMAT, Kubeadm, Paths, State, TlsPolicy, failure_of, verdict_of,
};
use etcd_operator_relay::status::Status;
use etcd_operator_types::Ports;
use etcd_operator_types::url::strict_address;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, ResourceRequirements, VolumeMount};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::agent::Agent;
use crate::args::AgentArgs;
use crate::host::static_pods::{self, Access, Priority};
use crate::host::{binary, files, inherited, sockets};
use crate::kubeadm::Supported;
use crate::member::keys::{self, KeySet};
use crate::problem::{Problem, ProblemReason};
use crate::validate::allow_image;

/// Its value is the cluster's name. It differs from the members' label, by which they are counted.
const CLUSTER_LABEL: &str = "etcd.database.coreos.com/relay-of";
/// Holds the relay's port, so that the port survives the loss of the operator's directory.
const PORT_ANNOTATION: &str = "etcd.database.coreos.com/relay-port";
/// An API server has a connection for each resource, over 50. A relay has three, and the operator's
/// processes one each.
const DIRECT_CONNECTIONS: i64 = 24;

/// The relay of one cluster on this node.
pub struct Relay<'a> {
    args: &'a AgentArgs,
    cluster: &'a str,
    paths: Paths,
}

impl<'a> Relay<'a> {
    /// The relay need not be installed.
    #[must_use]
    pub fn new(args: &'a AgentArgs, cluster: &'a str) -> Self {
        Self { args, cluster, paths: Paths { dir: args.paths(cluster).dir } }
    }

    /// Its configuration, if it is installed.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn config(&self) -> Result<Option<Config>, Problem> {
        files::read_json(&self.paths.config())
    }

    /// Recovers what a relay must keep if its `relay.json` is lost: the port that its API server
    /// uses, and its installation ID.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn lost_config(&self) -> Result<Option<Config>, Problem> {
        let pod = files::read(&self.manifest())?
            .and_then(|text| static_pods::decode(&String::from_utf8_lossy(&text)));
        let Some(port) =
            pod.and_then(|pod| pod.metadata.annotations?.get(PORT_ANNOTATION)?.parse().ok())
        else {
            return Ok(None);
        };
        let State { installation, .. } = files::read_json(&self.paths.state())?.unwrap_or_default();
        Ok(Some(Config { port, installation, ..Config::default() }))
    }

    /// Generates the node's keys, unless they exist, and returns the requests for its server and
    /// its client certificate.
    ///
    /// # Errors
    /// If the keys cannot be written or read.
    pub fn certificate_requests(&self) -> Result<(String, String), Problem> {
        let requests = keys::requests(&self.paths.pki(), &self.args.node_name, KeySet::Member)?;
        Ok((requests.server.unwrap_or_default(), requests.client))
    }

    /// Fails if the relay's two ports are in use, or belong to a member that is down at the moment.
    ///
    /// # Errors
    /// Names the port, and the setting.
    pub fn check_ports(&self, port: u16) -> Result<(), Problem> {
        let sockets = sockets::read(self.args)?;
        let clusters = self
            .paths
            .dir
            .parent()
            .and_then(|namespace| std::fs::read_dir(namespace).ok())
            .into_iter()
            .flatten();
        let orders = clusters.flatten().filter_map(|entry| {
            files::read_json::<Order>(&entry.path().join("order.json")).ok()?
        });
        let members: Vec<u16> = orders
            .filter_map(|order| Some(strict_address(&order.etcd.client_url)?.port()))
            .collect();
        let is_taken = |port: &u16| {
            sockets::listener(&sockets, &SocketAddr::from((Ipv4Addr::LOCALHOST, *port))).is_some()
                || members.iter().any(|first| {
                    port.checked_sub(*first).is_some_and(|offset| offset < Ports::COUNT)
                })
        };
        let Some(taken) = [port, port.saturating_add(1)].into_iter().find(is_taken) else {
            return Ok(());
        };
        let message = format!(
            "the relay is not installed, because port {taken} is in use on this node; free it, or \
             choose two other ports with the setting ETCD_OPERATOR_RELAY_PORT (relay install \
             --port)"
        );
        Err(Problem::new(ProblemReason::NodeFiles, message))
    }

    /// Writes the configuration, and the binary and the manifest if they are missing. The
    /// certificates must be in place.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn install(&self, config: &Config, image: Option<&str>) -> Result<(), Problem> {
        if !self.paths.binary().exists() {
            files::make_dir(&self.paths.bin(), 0o755)?;
            binary::copy_own(self.args, &self.paths.binary())?;
        }
        if self.config()?.as_ref() != Some(config) {
            files::write_json(&self.paths.config(), config, files::SECRET)?;
        }
        if let Some(image) = image.filter(|_| !self.manifest().exists()) {
            files::write(&self.manifest(), self.render(image, config)?.as_bytes(), files::SECRET)?;
            tracing::info!(cluster = self.cluster, image, "wrote the relay's static pod manifest");
        }
        Ok(())
    }

    /// Its static pod manifest.
    #[must_use]
    pub fn manifest(&self) -> PathBuf {
        self.args.static_pods().join(format!("relay-etcd-{}.yaml", self.cluster))
    }

    /// Applies the spec. `own` is the hash of the agent's binary, and `running` that of the
    /// relay's.
    fn apply(
        &self,
        spec: &RelaySpec,
        kubeadm: Option<&Supported>,
        own: Option<&str>,
        running: Option<&str>,
    ) -> Result<(), Problem> {
        let image = match (spec.image.as_deref().filter(|_| !self.manifest().exists()), kubeadm) {
            (Some(_), Some(kubeadm)) => Some(kubeadm.manifest.image()),
            (Some(image), None) => {
                allow_image("spec.relay.image", image, &self.args.allowed_image_prefixes)?;
                Some(image)
            }
            (None, _) => None,
        };
        let installed =
            match self.config()?.map_or_else(|| self.lost_config(), |config| Ok(Some(config)))? {
                Some(config) => config,
                None if spec.image.is_none() => return Ok(()),
                None => {
                    // A relay that is running occupies the ports itself.
                    if !self.manifest().exists() {
                        self.check_ports(spec.port)?;
                    }
                    Config { port: spec.port, ..Config::default() }
                }
            };
        let config = Config {
            format: FORMAT,
            node: self.args.node_name.clone(),
            cluster_id: Some(spec.cluster_id.clone()),
            lineage: u64::try_from(spec.lineage).unwrap_or_default(),
            endpoints: spec.endpoints.clone(),
            kubeadm: kubeadm.map(|Supported { member, .. }| Kubeadm {
                address: member.loopback,
                held: HELD.into(),
                member: vec![
                    (Ipv4Addr::LOCALHOST, Ports::SELF_HOSTED.client_http).into(),
                    member.client,
                ],
            }),
            tls: kubeadm.map_or(installed.tls, |Supported { manifest, .. }| {
                TlsPolicy::of(|flag| manifest.value(flag))
            }),
            ..installed
        };
        self.install(&config, image)?;
        match (spec.binary.as_deref().filter(|wanted| own == Some(wanted)), running) {
            (Some(wanted), Some(running)) if wanted != running => self.stage(wanted),
            _ => Ok(()),
        }
    }

    /// Offers the agent's own binary to the relay's supervisor.
    fn stage(&self, sha256: &str) -> Result<(), Problem> {
        let staged = self.paths.staged(sha256);
        let failure = failure_of(&staged);
        if let Some(why) = files::read(&failure)? {
            let why = files::read(&verdict_of(&staged))?.unwrap_or(why);
            let (why, failure) = (String::from_utf8_lossy(&why), failure.display());
            let message = format!(
                "the relay's upgrade failed: {why}; the previous binary keeps running, and no \
                 other node is upgraded; see the relay's log, and delete {failure} on the node to \
                 retry"
            );
            return Err(Problem::new(ProblemReason::NodeFiles, message));
        }
        for other in self.paths.all_staged().iter().filter(|other| **other != staged) {
            files::remove(other)?;
        }
        if staged.exists() {
            return Ok(());
        }
        files::remove(&verdict_of(&staged))?;
        binary::copy_own(self.args, &staged)
    }

    /// The pod has no liveness probe: a restart would close the port, and the supervisor watches
    /// its worker itself.
    fn render(&self, image: &str, config: &Config) -> Result<String, Problem> {
        let dir = self.args.node_paths(self.cluster).dir.to_string_lossy().into_owned();
        let requests = [("cpu", "100m"), ("memory", "32Mi")]
            .map(|(name, amount)| (name.to_owned(), Quantity(amount.to_owned())));
        let container = Container {
            name: "relay".into(),
            image: Some(image.into()),
            image_pull_policy: Some("IfNotPresent".into()),
            command: Some(
                [&format!("{dir}/bin/relay"), "relay", "run", "--dir", &dir]
                    .map(str::to_owned)
                    .into(),
            ),
            resources: Some(ResourceRequirements {
                requests: Some(requests.into()),
                ..ResourceRequirements::default()
            }),
            security_context: Some(static_pods::security_context()),
            volume_mounts: Some(vec![VolumeMount {
                name: "operator".into(),
                mount_path: dir.clone(),
                ..VolumeMount::default()
            }]),
            ..Container::default()
        };
        let mut spec = PodSpec {
            containers: vec![container],
            volumes: Some(vec![static_pods::host_directory("operator", &dir)]),
            ..static_pods::host_pod(Priority::NODE_CRITICAL)
        };
        if config.kubeadm.is_some() {
            static_pods::mount(&mut spec, "run", RUN_DIR.as_ref(), Access::Create);
            static_pods::mount_linked_certificates(&mut spec, &self.args.paths(self.cluster));
            inherited::apply_of_node(&mut spec, self.args, self.cluster);
        }
        static_pods::encode(&Pod {
            metadata: ObjectMeta {
                name: Some(format!("relay-etcd-{}", self.cluster)),
                namespace: Some(self.args.namespace.clone()),
                uid: Some(static_pods::uid(&format!("relay {image} {dir}"), &self.args.node_name)),
                labels: Some([(CLUSTER_LABEL.to_owned(), self.cluster.to_owned())].into()),
                annotations: Some([(PORT_ANNOTATION.to_owned(), config.port.to_string())].into()),
                ..ObjectMeta::default()
            },
            spec: Some(spec),
            status: None,
        })
    }
}

/// Fetches the status of the relay that the last reconcile found, if any.
pub(crate) async fn fetch_status(
    agent: &Agent,
    member: &EtcdMember,
    last: Option<&RelayStatus>,
) -> Option<Status> {
    let port = match member.spec.kubeadm {
        // The endpoint may be etcd's own port.
        Some(_) => Relay::new(&agent.args, &member.spec.cluster_name).config().ok()??.port,
        None => strict_address(&last?.endpoint)?.port(),
    };
    agent.host.relay_status(port).await
}

/// Applies `spec`, if given, and returns the relay's status. A problem stays out of
/// `status.problem`, where it would block healing.
pub(crate) fn reconcile(
    agent: &Agent,
    member: &EtcdMember,
    spec: Option<&RelaySpec>,
    kubeadm: Option<&Supported>,
    reported: Option<Status>,
) -> Option<RelayStatus> {
    let relay = Relay::new(&agent.args, &member.spec.cluster_name);
    let running = reported.as_ref().and_then(|status| status.binary.as_deref());
    let problem = spec
        .and_then(|spec| relay.apply(spec, kubeadm, agent.hashes.own(), running).err())
        .map(|problem| problem.message);
    let Some(config) = relay.config().ok().flatten() else {
        return problem.map(|message| RelayStatus { message, ..RelayStatus::default() });
    };
    let health = match &reported {
        None => Some(format!(
            "the relay does not respond; check the pod relay-etcd-{}-{}",
            relay.cluster, member.spec.node_name
        )),
        Some(Status { home: None, message, .. }) => {
            Some(format!("the relay has no member to send requests to: {message}"))
        }
        Some(_) => None,
    };
    let Status { binary, members, has_taken_over, .. } = reported.unwrap_or_default();
    let of_etcd =
        config.kubeadm.filter(|_| has_taken_over).map(|it| format!("https://{}", it.address));
    Some(RelayStatus {
        endpoint: of_etcd.unwrap_or_else(|| etcd_operator_relay::url(config.port)),
        healthy: health.is_none(),
        members,
        binary,
        upgrading: !relay.paths.all_staged().is_empty(),
        message: problem.or(health).unwrap_or_default(),
    })
}

/// The addresses that have as many connections to this node's member as an API server without a
/// relay. Returns `None` if the member's port is not open.
pub(crate) fn direct_clients(args: &AgentArgs, member: &EtcdMember) -> Option<Vec<String>> {
    let url = match member.spec.role {
        Role::Boot => &member.spec.boot.as_ref()?.client_endpoint,
        Role::Member => member
            .spec
            .seat
            .as_ref()
            .map(|seat| &seat.order.client_url)
            .filter(|url| is_self_hosted(url))?,
        Role::Candidate => return None,
    };
    let (listener, sockets) = (strict_address(url)?, sockets::read(args).ok()?);
    sockets::listener(&sockets, &listener)?;
    let remotes =
        sockets::clients(&sockets, &[listener]).into_iter().flat_map(|count| count.remotes);
    // On a kubeadm node, the client port on loopback is the relay's.
    let is_relayed = |ip: &str| {
        member.spec.kubeadm.is_some()
            && ip.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
    };
    Some(
        remotes
            .filter(|(ip, connections)| *connections >= DIRECT_CONNECTIONS && !is_relayed(ip))
            .map(|(ip, _)| ip)
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    fn spec() -> RelaySpec {
        let image = Some("registry.example/etcd:v3.6.16".into());
        RelaySpec {
            image,
            port: 2384,
            cluster_id: "cdf818194e3a8c32".into(),
            ..RelaySpec::default()
        }
    }

    fn installed(args: &AgentArgs) -> Relay<'_> {
        let relay = Relay::new(args, "kube-etcd");
        let config = Config { port: 4000, installation: "install-1".into(), ..Config::default() };
        relay.install(&config, spec().image.as_deref()).unwrap();
        relay
    }

    #[test]
    fn a_relay_keeps_its_port_and_installation_when_its_configuration_is_torn() {
        let root = tempfile::tempdir().unwrap();
        let args = testing::node(root.path());
        let relay = installed(&args);
        let state = State { format: FORMAT, installation: "install-1".into(), ..State::default() };
        files::write_json(&relay.paths.state(), &state, files::SECRET).unwrap();
        std::fs::write(relay.paths.config(), "{").unwrap();
        relay.apply(&spec(), None, None, None).unwrap();
        let config = relay.config().unwrap().unwrap();
        assert_eq!((config.port, config.installation.as_str()), (4000, "install-1"));

        std::fs::remove_dir_all(&relay.paths.dir).unwrap();
        relay.apply(&spec(), None, None, None).unwrap();
        assert_eq!(relay.config().unwrap().unwrap().port, 4000);
    }

    #[test]
    fn a_failed_upgrade_is_not_staged_again_and_the_message_says_how_to_retry() {
        let root = tempfile::tempdir().unwrap();
        let args = testing::node(root.path());
        let (relay, spec) = (installed(&args), RelaySpec { binary: Some("new".into()), ..spec() });
        let staged = relay.paths.staged("new");
        std::fs::write(failure_of(&staged), "it stopped responding").unwrap();
        let message = relay.apply(&spec, None, Some("new"), Some("old")).unwrap_err().message;
        assert!(
            message.contains("it stopped responding") && message.contains("relay-new.failed"),
            "{message}"
        );
        assert!(!staged.exists());
        std::fs::write(verdict_of(&staged), "it refused a client").unwrap();
        let message = relay.apply(&spec, None, Some("new"), Some("old")).unwrap_err().message;
        assert!(message.contains("it refused a client"), "{message}");
        std::fs::remove_file(failure_of(&staged)).unwrap();
        relay.apply(&spec, None, Some("new"), Some("old")).unwrap();
        assert!(staged.exists());
    }
}
