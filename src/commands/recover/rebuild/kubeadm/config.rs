//! kubeadm's configuration: the cluster's and the kubelets' from the backup, and this node's from
//! the flags, `--config` and kubeadm's defaults, in that order.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use etcd_operator_command::output::errln;
use etcd_operator_etcd::yaml::{ConfigFile, decode_all, read_config};
use etcd_operator_node::host::has_address;
pub(super) use etcd_operator_node::kubeadm::documents::{ADDRESS, NODE_NAME};
use etcd_operator_node::kubeadm::documents::{CLUSTER, INIT, of_kind};
use etcd_operator_types::json::{items, set, text};
use etcd_operator_types::url;
use serde_json::{Value, json};

use super::program::Kubeadm;
use crate::rebuild::args::RebuildArgs;
use crate::rebuild::error::{RebuildError, Result, failed, refuse};
use crate::rebuild::machine::DEFAULT_DATA_DIR;
use crate::rebuild::objects::Objects;

pub(super) const CRI_SOCKET: &str = "/nodeRegistration/criSocket";
pub(super) const CERTIFICATE_KEY: &str = "/certificateKey";
const PORT: &str = "/localAPIEndpoint/bindPort";

/// The documents of kubeadm's file.
pub(super) struct Config {
    pub(super) init: Value,
    pub(super) cluster: Value,
    kubelet: Value,
}

impl Config {
    pub(super) fn read(args: &RebuildArgs, objects: &Objects<'_>) -> Result<Self> {
        let given = given_documents(args)?;
        // The administrator's document stands in for one that only a KMS could decrypt.
        let of_backup = |config_map: &str, entry: &str, kind: &str| {
            let stored = objects.config(config_map, entry).ok().flatten();
            let stored = stored.and_then(|yaml| of_kind(&decode_all(yaml.as_bytes()).ok()?, kind));
            stored.or_else(|| of_kind(&given, kind)).ok_or_else(|| {
                failed(format!(
                    "the backup has no readable ConfigMap {config_map}; add --config with the \
                     cluster's {kind}. For a cluster without kubeadm, use `etcd-operator snapshot restore`"
                ))
            })
        };
        let cluster = of_backup("kube-system/kubeadm-config", CLUSTER, CLUSTER)?;
        let kubelet = of_backup("kube-system/kubelet-config", "kubelet", "KubeletConfiguration")?;
        let mut init = of_kind(&given, INIT)
            .unwrap_or_else(|| json!({"apiVersion": text(&cluster, "/apiVersion"), "kind": INIT}));
        if let Some(name) = &args.node_name {
            set(&mut init, NODE_NAME, json!(name));
        }
        if let Some(address) = args.apiserver_advertise_address {
            set(&mut init, ADDRESS, json!(address));
        }
        Ok(Self { init, cluster, kubelet })
    }

    /// Fixes kubeadm's defaults for this node, so that each phase and each run has the same.
    /// `port` is that of the old API servers.
    pub(super) async fn complete(&mut self, kubeadm: Kubeadm<'_>, port: u16) -> Result<()> {
        if self.init.pointer(PORT).is_none() {
            set(&mut self.init, PORT, json!(port));
        }
        let both = format!("{:#}\n---\n{:#}\n", self.init, self.cluster);
        let defaults =
            decode_all(kubeadm.with_defaults(&both).await?.as_bytes()).map_err(failed)?;
        let defaults = of_kind(&defaults, INIT).unwrap_or_default();
        for pointer in [NODE_NAME, CRI_SOCKET, ADDRESS] {
            set(&mut self.init, pointer, json!(text(&defaults, pointer)));
        }
        if text(&self.init, CERTIFICATE_KEY).is_empty() {
            let key = kubeadm.ask(&["certs", "certificate-key"]).await?;
            set(&mut self.init, CERTIFICATE_KEY, json!(key));
        }
        Ok(())
    }

    /// The address of this node's API server. etcd must be able to listen on its IP.
    pub(super) fn api_server(&self) -> Result<SocketAddr> {
        let address = text(&self.init, ADDRESS);
        let ip = address.parse().ok().filter(|ip| has_address(*ip));
        let port = self.init.pointer(PORT).and_then(|port| u16::try_from(port.as_u64()?).ok());
        match ip.zip(port) {
            Some((ip, port)) => Ok(SocketAddr::new(ip, port)),
            None => refuse(format!(
                "this machine does not have the address {address}; name its own with \
                 --apiserver-advertise-address"
            )),
        }
    }

    /// The configuration of a cluster with one node often names that node's address, on which no
    /// component could listen here.
    pub(super) fn move_listeners(&mut self, lost: &[IpAddr], own: IpAddr) {
        let moved = |item: &str| match url::address(item) {
            _ if item.parse().is_ok_and(|ip| lost.contains(&ip)) => own.to_string(),
            Some(address) if lost.contains(&address.ip()) => item
                .replace(&url::authority(item), &SocketAddr::new(own, address.port()).to_string()),
            _ => item.to_owned(),
        };
        for section in ["apiServer", "controllerManager", "scheduler", "etcd/local"] {
            let flags = self.cluster.pointer_mut(&format!("/{section}/extraArgs"));
            for (name, value) in flags.map(named_values).unwrap_or_default() {
                if let Value::String(list) = value
                    && ["-address", "-urls", "etcd-servers"].iter().any(|end| name.ends_with(end))
                {
                    *list = Vec::from_iter(list.split(',').map(moved)).join(",");
                }
            }
        }
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.path("/etcd/local/dataDir", DEFAULT_DATA_DIR)
    }

    pub(super) fn pki_dir(&self) -> PathBuf {
        self.path("/certificatesDir", "/etc/kubernetes/pki")
    }

    /// Whether a list in the InitConfiguration has this item.
    pub(super) fn lists(&self, pointer: &str, item: &str) -> bool {
        items(&self.init, pointer).iter().any(|listed| listed == item)
    }

    /// The content of the file.
    pub(super) fn render(&self) -> String {
        format!("{:#}\n---\n{:#}\n---\n{:#}\n", self.init, self.cluster, self.kubelet)
    }

    fn path(&self, pointer: &str, default: &str) -> PathBuf {
        Some(text(&self.cluster, pointer)).filter(|path| !path.is_empty()).unwrap_or(default).into()
    }
}

/// The entries of `extraArgs`, which is a map in v1beta3 and a list since.
fn named_values(flags: &mut Value) -> Vec<(String, &mut Value)> {
    match flags {
        Value::Object(map) => map.iter_mut().map(|(name, value)| (name.clone(), value)).collect(),
        Value::Array(list) => list
            .iter_mut()
            .filter_map(|flag| Some((text(flag, "/name").to_owned(), flag.get_mut("value")?)))
            .collect(),
        _ => Vec::new(),
    }
}

fn given_documents(args: &RebuildArgs) -> Result<Vec<Value>> {
    let Some(file) = &args.config else { return Ok(Vec::new()) };
    let invalid = |why: String| RebuildError::Usage(format!("--config {}: {why}", file.display()));
    let ConfigFile { documents: given, warning } =
        read_config(file).map_err(|error| invalid(error.to_string()))?;
    if let Some(warning) = warning {
        errln!("Warning: {warning}");
    }
    if of_kind(&given, INIT).or_else(|| of_kind(&given, CLUSTER)).is_none() {
        return Err(invalid(format!("it has no {INIT}; see `kubeadm config print init-defaults`")));
    }
    Ok(given)
}
