//! The configuration for `kubeadm init`: the user's own, with the relay as an external etcd.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use etcd_operator_command::output::errln;
use etcd_operator_etcd::yaml::{self, ConfigFile};
use etcd_operator_node::boot;
use etcd_operator_node::kubeadm::documents::{ADDRESS, CLUSTER, INIT, NODE_NAME, of_kind};
use etcd_operator_types::json::{items, set, text};
use serde_json::{Value, json};

use super::args::BootArgs;
use super::error::{BootError, Result};
use super::installed_kubeadm::{self, Verdict};

const KUBERNETES_VERSION: &str = "/kubernetesVersion";
const ENDPOINT: &str = "/controlPlaneEndpoint";
const BIND_PORT: &str = "/localAPIEndpoint/bindPort";
const IGNORED_CHECKS: &str = "/nodeRegistration/ignorePreflightErrors";
const KUBELET_FLAGS: &str = "/nodeRegistration/kubeletExtraArgs";
const API_SERVER_FLAGS: &str = "/apiServer/extraArgs";
const SERVICE_RANGES: &str = "/networking/serviceSubnet";
const DEFAULT_SERVICE_RANGE: &str = "10.96.0.0/12";
/// No kubelet runs the relay yet when kubeadm makes this check.
pub(super) const VERSION_CHECK: &str = "ExternalEtcdVersion";
/// The relay holds requests during an election, and the API server must stay ready meanwhile.
const CHECK_TIMEOUT: &str = "10s";
/// The version that kubeadm 1.30 reads. It has maps of flags, where later ones have lists.
const V1BETA3: &str = "kubeadm.k8s.io/v1beta3";
const V1BETA4: &str = "kubeadm.k8s.io/v1beta4";
const OUTDATED: [&str; 2] = ["kubeadm.k8s.io/v1beta1", "kubeadm.k8s.io/v1beta2"];
/// The kinds that `kubeadm init` skips.
const OF_OTHER_COMMANDS: [&str; 3] =
    ["JoinConfiguration", "ResetConfiguration", "UpgradeConfiguration"];

pub(super) struct Config {
    init: Value,
    cluster: Value,
    /// Such as the kubelet's and kube-proxy's.
    others: Vec<Value>,
}

impl Config {
    /// The flags win over `--config`, and each of its fields over that of `rebuilt`.
    pub(super) fn read(args: &BootArgs, rebuilt: Option<&Path>) -> Result<Self> {
        let mut documents = args.config.as_deref().map(read_file).transpose()?.unwrap_or_default();
        for saved in rebuilt.map(read_file).transpose()?.unwrap_or_default() {
            match documents.iter_mut().find(|given| given.get("kind") == saved.get("kind")) {
                Some(given) if given.get("apiVersion") == saved.get("apiVersion") => {
                    add_missing_fields(given, saved);
                }
                Some(_) => {
                    return Err(BootError::Usage(format!(
                        "--config: the rebuilt cluster's {} has apiVersion {}; use that too",
                        text(&saved, "/kind"),
                        text(&saved, "/apiVersion")
                    )));
                }
                None => documents.push(saved),
            }
        }
        let given = of_kind(&documents, INIT).or_else(|| of_kind(&documents, CLUSTER));
        let version =
            given.map_or_else(installed_api_version, |given| text(&given, "/apiVersion").into());
        // A second document of the same kind stays among the others, for kubeadm to reject.
        let mut take = |kind: &str| match documents
            .iter()
            .position(|document| text(document, "/kind") == kind)
        {
            Some(index) => documents.remove(index),
            None => json!({"apiVersion": version, "kind": kind}),
        };
        let (mut init, mut cluster) = (take(INIT), take(CLUSTER));

        check_flags_form(&init, KUBELET_FLAGS)?;
        check_flags_form(&cluster, API_SERVER_FLAGS)?;
        if init
            .pointer(IGNORED_CHECKS)
            .is_some_and(|checks| !checks.is_array() && !checks.is_null())
        {
            let why = "--config: nodeRegistration.ignorePreflightErrors must be a list";
            return Err(BootError::Usage(why.into()));
        }
        check_key_algorithm(&cluster)?;
        apply_flags(args, &mut init, &mut cluster);
        Ok(Self { init, cluster, others: documents })
    }

    /// The first range of the Services' addresses. The API server's address must be of its family.
    pub(super) fn service_range(&self) -> &str {
        let first = text(&self.cluster, SERVICE_RANGES).split(',').next().map(str::trim);
        first.filter(|range| !range.is_empty()).unwrap_or(DEFAULT_SERVICE_RANGE)
    }

    /// The API server's address, if it is set.
    pub(super) fn api_server_address(&self) -> Result<Option<IpAddr>> {
        let of_flag = flag(&self.cluster, API_SERVER_FLAGS, "advertise-address");
        let mut given = addresses("advertiseAddress", text(&self.init, ADDRESS))?;
        given.extend(addresses("advertise-address", of_flag.unwrap_or_default())?);
        Ok(given.first().copied())
    }

    /// The flags with this address among those that kubeadm gives to the API servers of all nodes.
    pub(super) fn shared_flags_with(&self, ip: IpAddr) -> Vec<&'static str> {
        let has_ip = |name: &&str| {
            flag(&self.cluster, API_SERVER_FLAGS, name).is_some_and(|value| value.parse() == Ok(ip))
        };
        ["advertise-address", "bind-address"].into_iter().filter(has_ip).collect()
    }

    /// The addresses that the kubelet is told to report.
    pub(super) fn node_addresses(&self) -> Result<Vec<IpAddr>> {
        addresses("node-ip", flag(&self.init, KUBELET_FLAGS, "node-ip").unwrap_or_default())
    }

    /// The URL that all API servers share, if there is one.
    pub(super) fn endpoint_url(&self) -> Option<String> {
        let endpoint =
            Some(text(&self.cluster, ENDPOINT)).filter(|endpoint| !endpoint.is_empty())?;
        let port = self.init.pointer(BIND_PORT).and_then(Value::as_u64);
        let port = port.and_then(|port| u16::try_from(port).ok()).unwrap_or(6443);
        Some(match endpoint.parse() {
            Ok(ip) => etcd_operator_types::url::https(ip, port),
            Err(_) if endpoint.contains(':') => format!("https://{endpoint}"),
            Err(_) => format!("https://{endpoint}:{port}"),
        })
    }

    /// A version, a label such as `stable`, or nothing.
    pub(super) fn kubernetes_version(&self) -> &str {
        text(&self.cluster, KUBERNETES_VERSION)
    }

    pub(super) fn pki_dir(&self) -> PathBuf {
        boot::pki_dir(text(&self.cluster, "/certificatesDir"))
    }

    /// Where kubeadm would get etcd's image, unless that is its default.
    pub(super) fn etcd_repository(&self) -> Option<String> {
        let named =
            ["/etcd/local/imageRepository", "/imageRepository"].map(|at| text(&self.cluster, at));
        let registry = named.into_iter().find(|registry| !registry.is_empty())?;
        Some(etcd_repository_in(registry))
    }

    pub(super) fn node_name(&self) -> Option<&str> {
        Some(text(&self.init, NODE_NAME)).filter(|name| !name.is_empty())
    }

    pub(super) fn has_cloud_provider(&self) -> bool {
        flag(&self.init, KUBELET_FLAGS, "cloud-provider").is_some()
    }

    pub(super) fn is_dual_stack(&self) -> bool {
        text(&self.cluster, "/networking/podSubnet").contains(',')
    }

    /// How long kubeadm makes its CAs valid, if that is set.
    pub(super) fn ca_validity(&self) -> Option<&str> {
        Some(text(&self.cluster, "/caCertificateValidityPeriod")).filter(|time| !time.is_empty())
    }

    /// The names of the fields of `etcd.local` that get lost.
    pub(super) fn dropped_settings(&self) -> Vec<&str> {
        let local = self.cluster.pointer("/etcd/local").and_then(Value::as_object);
        let is_dropped = |(name, value): &(&String, &Value)| {
            let is_empty = value.is_null() || [json!(""), json!([]), json!({})].contains(value);
            !is_empty && *name != "imageRepository" && *value != "/var/lib/etcd"
        };
        local.into_iter().flatten().filter(is_dropped).map(|(name, _)| name.as_str()).collect()
    }

    /// Refuses the settings with which the API server would bypass the relay.
    fn check_no_other_etcd(&self, relay_url: &str) -> Result<()> {
        let mut endpoints = items(&self.cluster, "/etcd/external/endpoints").iter();
        if let Some(other) = endpoints.find(|endpoint| *endpoint != relay_url) {
            return Err(BootError::Usage(format!(
                "--config: etcd.external names another etcd, {other}; remove that section for a new \
                 cluster"
            )));
        }
        let of_flag = flag(&self.cluster, API_SERVER_FLAGS, "etcd-servers");
        match of_flag.filter(|servers| *servers != relay_url) {
            None => Ok(()),
            Some(other) => Err(BootError::Usage(format!(
                "--config: etcd-servers in apiServer.extraArgs names another etcd, {other}, and the \
                 API server would use that instead of the relay; remove that flag"
            ))),
        }
    }

    /// Refuses other files for etcd than those in `client_pki`. kubeadm creates no such files here and
    /// copies none to a node that joins, and the operator renews none.
    pub(super) fn check_no_other_certificate(&self, client_pki: &Path) -> Result<()> {
        let names_other_file = |(name, file): &(&str, &str)| {
            flag(&self.cluster, API_SERVER_FLAGS, name)
                .is_some_and(|given| Path::new(given) != client_pki.join(file))
        };
        let files = [
            ("etcd-cafile", "ca.crt"),
            ("etcd-certfile", "client.crt"),
            ("etcd-keyfile", "client.key"),
        ];
        let flags =
            Vec::from_iter(files.into_iter().filter(names_other_file).map(|(name, _)| name));
        if flags.is_empty() {
            return Ok(());
        }
        Err(BootError::Usage(format!(
            "--config: remove {} from apiServer.extraArgs. The API server needs the files in {}, which \
             `boot` writes and the operator renews",
            flags.join(", "),
            client_pki.display()
        )))
    }

    /// The configuration for a node whose relay is at `relay_url`. `node_ip` is for the kubelet.
    pub(super) fn with_relay(
        mut self,
        api_server_ip: IpAddr,
        node_ip: Option<IpAddr>,
        relay_url: &str,
        client_pki: &Path,
    ) -> Result<Self> {
        self.check_no_other_etcd(relay_url)?;
        let external = json!({
            "endpoints": [relay_url],
            "caFile": client_pki.join("ca.crt"),
            "certFile": client_pki.join("client.crt"),
            "keyFile": client_pki.join("client.key"),
        });
        set(&mut self.cluster, "/etcd", json!({"external": external}));
        set(&mut self.init, ADDRESS, json!(api_server_ip));
        if let Some(ip) = node_ip {
            add_flag(&mut self.init, KUBELET_FLAGS, "node-ip", &ip.to_string());
        }
        for timeout in ["etcd-healthcheck-timeout", "etcd-readycheck-timeout"] {
            add_flag(&mut self.cluster, API_SERVER_FLAGS, timeout, CHECK_TIMEOUT);
        }
        let mut ignored = items(&self.init, IGNORED_CHECKS).to_vec();
        // kubeadm refuses a single check beside `all`, and compares the names without case.
        let is_ignored = |name: &str| {
            ignored.iter().filter_map(Value::as_str).any(|check| check.eq_ignore_ascii_case(name))
        };
        if !is_ignored(VERSION_CHECK) && !is_ignored("all") {
            ignored.push(json!(VERSION_CHECK));
        }
        set(&mut self.init, IGNORED_CHECKS, json!(ignored));
        Ok(self)
    }

    /// The content of the file.
    pub(super) fn render(&self) -> Result<String> {
        let documents = to_yaml([&self.init, &self.cluster].into_iter().chain(&self.others))?;
        Ok(format!("# Written by `etcd-operator boot`.\n{documents}"))
    }

    /// What this node's kubeadm says about the documents that `kubeadm init` reads.
    pub(super) fn verdict(&self) -> Result<Option<Verdict>> {
        let Some(installed) = installed_kubeadm::version() else { return Ok(None) };
        let mut cluster = self.cluster.clone();
        // kubeadm would look up a label such as `stable`, its default, on the internet.
        let version = text(&cluster, KUBERNETES_VERSION).trim_start_matches('v');
        if !version.starts_with(|first: char| first.is_ascii_digit()) {
            set(&mut cluster, KUBERNETES_VERSION, json!(installed));
        }
        let is_for_init = |document: &&Value| !OF_OTHER_COMMANDS.contains(&text(document, "/kind"));
        let others = self.others.iter().filter(is_for_init);
        Ok(installed_kubeadm::validate(&to_yaml([&self.init, &cluster].into_iter().chain(others))?))
    }
}

/// Where kubeadm gets etcd's image with this `imageRepository`.
pub(super) fn etcd_repository_in(registry: &str) -> String {
    format!("{}/etcd", registry.trim_end_matches('/'))
}

fn apply_flags(args: &BootArgs, init: &mut Value, cluster: &mut Value) {
    let set_if_given = |document: &mut Value, pointer: &str, value: Value| {
        if !value.is_null() && value != json!([]) {
            set(document, pointer, value);
        }
    };
    set_if_given(cluster, ENDPOINT, json!(args.control_plane_endpoint));
    set_if_given(cluster, "/networking/podSubnet", json!(args.pod_network_cidr));
    set_if_given(cluster, SERVICE_RANGES, json!(args.service_cidr));
    set_if_given(cluster, KUBERNETES_VERSION, json!(args.kubernetes_version));
    set_if_given(cluster, "/imageRepository", json!(args.image_repository));
    set_if_given(cluster, "/apiServer/certSANs", json!(args.apiserver_cert_extra_sans));
    set_if_given(cluster, "/networking/dnsDomain", json!(args.service_dns_domain));
    set_if_given(init, BIND_PORT, json!(args.apiserver_bind_port));
    set_if_given(init, NODE_NAME, json!(args.node.node));
    set_if_given(init, ADDRESS, json!(args.apiserver_advertise_address));
    set_if_given(init, "/nodeRegistration/criSocket", json!(args.cri_socket));
}

/// kubeadm accepts ML-DSA from 1.38 on, but `pivot` could not use the keys that kubeadm then creates.
fn check_key_algorithm(cluster: &Value) -> Result<()> {
    let algorithm = text(cluster, "/encryptionAlgorithm");
    if !algorithm.starts_with("ML-DSA") {
        return Ok(());
    }
    Err(BootError::Usage(format!(
        "--config: the operator cannot use keys of the encryptionAlgorithm {algorithm}; choose RSA or \
         ECDSA, such as ECDSA-P256"
    )))
}

/// Adding a flag to those of another form would drop the user's own.
fn check_flags_form(document: &Value, pointer: &str) -> Result<()> {
    let version = text(document, "/apiVersion");
    if OUTDATED.contains(&version) {
        return Err(BootError::Usage(format!(
            "--config: no supported kubeadm reads apiVersion {version}; convert the file with `kubeadm \
             config migrate` of an older one"
        )));
    }
    let form = match document.pointer(pointer) {
        None | Some(Value::Null) => return Ok(()),
        Some(flags) if version == V1BETA3 && !flags.is_object() => "a map of names to values",
        Some(flags) if version != V1BETA3 && !flags.is_array() => "a list of `name` and `value`",
        Some(_) => return Ok(()),
    };
    let field = pointer.trim_start_matches('/').replace('/', ".");
    Err(BootError::Usage(format!("--config: in {version}, {field} must be {form}")))
}

/// Reads a comma-separated list. `0.0.0.0` and `::` name no address.
fn addresses(field: &str, list: &str) -> Result<Vec<IpAddr>> {
    let parse = |item: &str| {
        let invalid = |_| BootError::Usage(format!("--config: {field} {item:?} is no IP address"));
        item.parse::<IpAddr>().map_err(invalid)
    };
    let given = list.split(',').map(str::trim).filter(|item| !item.is_empty());
    let mut parsed: Vec<IpAddr> = given.map(parse).collect::<Result<_>>()?;
    parsed.retain(|ip| !ip.is_unspecified());
    Ok(parsed)
}

/// The value of a flag among those at `pointer`.
fn flag<'a>(document: &'a Value, pointer: &str, name: &str) -> Option<&'a str> {
    let in_list = items(document, pointer).iter().rfind(|flag| text(flag, "/name") == name);
    let in_map = || document.pointer(pointer)?.get(name)?.as_str();
    in_list.map(|flag| text(flag, "/value")).or_else(in_map)
}

/// Adds a flag to those at `pointer`, unless the user has set it.
fn add_flag(document: &mut Value, pointer: &str, name: &str, value: &str) {
    if flag(document, pointer, name).is_some() {
        return;
    }
    if text(document, "/apiVersion") == V1BETA3 {
        set(document, &format!("{pointer}/{name}"), json!(value));
    } else {
        let mut flags = items(document, pointer).to_vec();
        flags.push(json!({"name": name, "value": value}));
        set(document, pointer, json!(flags));
    }
}

fn read_file(file: &Path) -> Result<Vec<Value>> {
    let invalid = |why: String| BootError::Usage(format!("--config {}: {why}", file.display()));
    let ConfigFile { documents, warning } =
        yaml::read_config(file).map_err(|error| invalid(error.to_string()))?;
    if let Some(warning) = warning {
        errln!("Warning: {warning}");
    }
    if documents.iter().any(|document| {
        text(document, "/kind").is_empty() || text(document, "/apiVersion").is_empty()
    }) {
        return Err(invalid(
            "each document needs apiVersion and kind; see `kubeadm config print init-defaults`"
                .into(),
        ));
    }
    Ok(documents)
}

fn add_missing_fields(document: &mut Value, defaults: Value) {
    if let (Value::Object(fields), Value::Object(defaults)) = (document, defaults) {
        for (name, value) in defaults {
            match fields.get_mut(&name) {
                Some(given) => add_missing_fields(given, value),
                None => drop(fields.insert(name, value)),
            }
        }
    }
}

/// The version of the configuration that this node's kubeadm reads.
fn installed_api_version() -> String {
    let is_1_30 = installed_kubeadm::version().is_some_and(|version| version.starts_with("v1.30."));
    if is_1_30 { V1BETA3 } else { V1BETA4 }.to_owned()
}

fn to_yaml<'a>(documents: impl Iterator<Item = &'a Value>) -> Result<String> {
    let documents: std::result::Result<Vec<_>, _> = documents.map(yaml::encode).collect();
    let documents = documents.map_err(|error| BootError::Usage(format!("--config: {error}")))?;
    Ok(documents.join("---\n"))
}
