//! The node's relay: its files and its static pod, and its part of the status.
//!
//! The API server on the node may depend on it, so its manifest is written once, and nothing here
//! removes or restarts it.

pub(crate) mod kubeadm;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use etcd_operator_api::member::{EtcdMember, Role};
use etcd_operator_api::relay::{RelaySpec, RelayStatus};
use etcd_operator_node::contract::{Order, StaticPod};
use etcd_operator_relay::files::{
    Config, FORMAT, Kubeadm, Paths, State, TlsPolicy, failure_of, verdict_of,
};
use etcd_operator_relay::status::Status;
use etcd_operator_types::Ports;
use etcd_operator_types::url::strict_address;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::args::AgentArgs;
use crate::context::MemberContext;
use crate::host::key_dirs::KeyDirs;
use crate::host::static_pods::{self, Access, OPERATOR_VOLUME, Priority};
use crate::host::{binary, files, sockets};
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

/// Who listens on etcd's client port on the loopback interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loopback {
    Etcd,
    /// The relay takes that port over, so that the API server's flags need not change.
    Relay,
}

/// The relay's settings that come from the node instead of the spec.
pub(crate) struct Overrides {
    image: String,
    tls: TlsPolicy,
    /// The port that the relay takes over from etcd.
    takeover: Kubeadm,
}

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

    /// Whether it has ever received a member list, which shows that etcd accepts the node's CA.
    #[must_use]
    pub fn has_reached_etcd(&self) -> bool {
        let state = files::read_json::<State>(&self.paths.state()).ok().flatten();
        state.is_some_and(|state| !state.endpoints.is_empty())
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
        let orders = self.args.clusters().into_iter().filter_map(|cluster| {
            files::read_json::<Order>(&self.args.paths(&cluster).order()).ok()?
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
        if !self.has_binary() {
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

    /// Whether the binary that its pod starts is on this node.
    #[must_use]
    pub fn has_binary(&self) -> bool {
        self.paths.binary().exists()
    }

    /// Its static pod manifest.
    #[must_use]
    pub fn manifest(&self) -> PathBuf {
        self.args.static_pods().join(StaticPod::Relay.file_name(self.cluster))
    }

    /// Applies the spec. `own` is the hash of the agent's binary, and `running` that of the
    /// relay's.
    fn apply(
        &self,
        spec: &RelaySpec,
        overrides: Option<&Overrides>,
        own: Option<&str>,
        running: Option<&str>,
    ) -> Result<(), Problem> {
        let image = match (spec.image.as_deref().filter(|_| !self.manifest().exists()), overrides) {
            (Some(_), Some(overrides)) => Some(overrides.image.as_str()),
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
            avoid: spec.avoid.clone(),
            kubeadm: overrides.map(|overrides| overrides.takeover.clone()),
            tls: overrides.map_or(installed.tls, |overrides| overrides.tls.clone()),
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
        let path = self.args.node_paths(self.cluster).dir;
        let dir = path.to_string_lossy();
        let flags = ["relay", "run", "--dir", &dir];
        let requests = [("cpu", "100m"), ("memory", "32Mi")]
            .map(|(name, amount)| (name.to_owned(), Quantity(amount.to_owned())));
        let container = Container {
            resources: Some(ResourceRequirements {
                requests: Some(requests.into()),
                ..ResourceRequirements::default()
            }),
            ..static_pods::container("relay", image, &path.join("bin/relay"), &flags)
        };
        let mut spec = PodSpec {
            containers: vec![container],
            ..static_pods::host_pod(Priority::NODE_CRITICAL)
        };
        static_pods::mount(&mut spec, OPERATOR_VOLUME, &path, Access::Write);
        KeyDirs::new(self.args, self.cluster).extend_pod(&mut spec);
        kubeadm::extend_pod(self, config, &mut spec);
        static_pods::encode(&Pod {
            metadata: ObjectMeta {
                name: Some(StaticPod::Relay.name(self.cluster)),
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
pub(crate) async fn fetch_status(context: &MemberContext, loopback: Loopback) -> Option<Status> {
    let port = match loopback {
        // The reported endpoint may be etcd's port, from which the status port does not follow.
        Loopback::Relay => Relay::new(context.args(), context.cluster()).config().ok()??.port,
        Loopback::Etcd => {
            let last = context.reported().find_map(|status| status.relay.as_ref())?;
            strict_address(&last.endpoint)?.port()
        }
    };
    context.agent.host.relay_status(port).await
}

/// Applies `spec`, if given, and returns the relay's status. A problem stays out of
/// `status.problem`, where it would block healing.
pub(crate) fn reconcile(
    context: &MemberContext,
    spec: Option<&RelaySpec>,
    overrides: Option<&Overrides>,
    reported: Option<Status>,
) -> Option<RelayStatus> {
    let relay = Relay::new(context.args(), context.cluster());
    let running = reported.as_ref().and_then(|status| status.binary.as_deref());
    let problem = spec
        .and_then(|spec| relay.apply(spec, overrides, context.agent.hashes.own(), running).err())
        .map(|problem| problem.message);
    let Some(config) = relay.config().ok().flatten() else {
        return problem.map(|message| RelayStatus { message, ..RelayStatus::default() });
    };
    let health = match &reported {
        None => Some(format!(
            "the relay does not respond; check the pod relay-etcd-{}-{}",
            relay.cluster, context.member.spec.node_name
        )),
        Some(Status { home: None, message, .. }) => {
            Some(format!("the relay has no member to send requests to: {message}"))
        }
        Some(_) => None,
    };
    let Status { binary, members, has_taken_over, .. } = reported.unwrap_or_default();
    let taken_over = kubeadm::takeover_url(&config).filter(|_| has_taken_over);
    Some(RelayStatus {
        endpoint: taken_over.unwrap_or_else(|| etcd_operator_relay::url(config.port)),
        healthy: health.is_none(),
        members,
        binary,
        upgrading: !relay.paths.all_staged().is_empty(),
        message: problem.or(health).unwrap_or_default(),
    })
}

/// The addresses that have as many connections to this node's member as an API server without a
/// relay. Returns `None` if the member's port is not open.
pub(crate) fn direct_clients(
    args: &AgentArgs,
    member: &EtcdMember,
    loopback: Loopback,
) -> Option<Vec<String>> {
    let url = match member.spec.role {
        Role::Boot => &member.spec.boot.as_ref()?.client_endpoint,
        Role::Member => &member.spec.seat.as_ref()?.order.client_url,
        Role::Candidate => return None,
    };
    let (listener, sockets) = (strict_address(url)?, sockets::read(args).ok()?);
    sockets::listener(&sockets, &listener)?;
    let remotes =
        sockets::clients(&sockets, &[listener]).into_iter().flat_map(|count| count.remotes);
    let is_relayed = |ip: &str| {
        loopback == Loopback::Relay && ip.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    };
    let direct = remotes.filter(|(ip, count)| *count >= DIRECT_CONNECTIONS && !is_relayed(ip));
    Some(direct.map(|(ip, _)| ip).collect())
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
