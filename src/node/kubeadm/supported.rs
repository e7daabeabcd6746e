//! Checks that the keeper can run the member of a manifest, and extracts what identifies it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use etcd_operator_types::{Ports, url};
use serde_json::Value;

use super::{Arguments, Manifest};

/// With these flags, etcd's data or configuration is elsewhere, or its ports can be shared.
const REFUSED_FLAGS: [&str; 4] =
    ["wal-dir", "config-file", "force-new-cluster", "socket-reuse-port"];
/// etcd's default `--quota-backend-bytes`.
const DEFAULT_QUOTA: i64 = 2 << 30;

/// The member that kubeadm's manifest runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its name.
    pub name: String,
    /// The address of its peer URL.
    pub peer: SocketAddr,
    /// The address of its client URL.
    pub client: SocketAddr,
    /// The address at which it serves its node's API server.
    pub loopback: SocketAddr,
    /// Its data directory, which has the same path on the node and in the container.
    pub data_dir: PathBuf,
    /// The directory of its certificates, likewise.
    pub pki_dir: PathBuf,
    /// Its `--quota-backend-bytes`.
    pub quota: i64,
}

/// Why the member of a manifest cannot be adopted. The message follows the manifest's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    /// The pod has sidecars or init containers.
    #[error("has more than one container; move the others to a pod of their own")]
    Sidecar,
    /// The pod is not kubeadm's.
    #[error("was not written by kubeadm: {0}")]
    NotKubeadm(&'static str),
    /// etcd runs as another user than root.
    #[error("runs etcd as a user other than root; turn off kubeadm's RootlessControlPlane")]
    Rootless,
    /// The pod sets a flag that the keeper cannot work with.
    #[error("sets --{0}, which is not supported; remove it")]
    Flag(&'static str),
    /// A flag has a value that the keeper cannot work with.
    #[error("has an unsupported --{0}; it must be {1}")]
    Value(&'static str, &'static str),
}

impl Manifest {
    /// The member that this manifest runs.
    ///
    /// # Errors
    /// When the keeper cannot run it.
    pub fn member(&self) -> Result<Member, Unsupported> {
        self.check_pod()?;
        let arguments = self.arguments();
        let is_set = |flag: &&str| self.value(&arguments, flag).is_some_and(|it| it != "false");
        if let Some(flag) = REFUSED_FLAGS.into_iter().find(is_set) {
            return Err(Unsupported::Flag(flag));
        }
        let (peer, client, loopback) = addresses(&arguments)?;
        let not_on_node = |flag| {
            Unsupported::Value(flag, "in a hostPath volume that has the same path on the node")
        };
        let ca =
            arguments.get("trusted-ca-file").map(Path::new).filter(|ca| ca.ends_with("ca.crt"));
        let pki_dir = ca.and_then(Path::parent).filter(|dir| self.is_host_path(dir));
        let data_dir = arguments.get("data-dir").map(Path::new).filter(|it| self.is_host_path(it));
        let quota = self.value(&arguments, "quota-backend-bytes").and_then(|it| it.parse().ok());
        Ok(Member {
            name: arguments.get("name").unwrap_or_default().to_owned(),
            peer,
            client,
            loopback,
            data_dir: data_dir.ok_or(not_on_node("data-dir"))?.to_owned(),
            pki_dir: pki_dir.ok_or(not_on_node("trusted-ca-file"))?.to_owned(),
            quota: quota.filter(|quota| *quota > 0).unwrap_or(DEFAULT_QUOTA),
        })
    }

    /// Where etcd's data is on the node. A restore by hand often changes only the volume's path.
    #[must_use]
    pub fn data_dir(&self) -> Option<PathBuf> {
        let dir = PathBuf::from(self.arguments().get("data-dir")?);
        let below = |mount| Some((mount, dir.strip_prefix(text(mount, "/mountPath")?).ok()?));
        let mounts = items(self.of_container("volumeMounts")).filter_map(below);
        let (mount, rest) = mounts.min_by_key(|(_, rest)| rest.components().count())?;
        let volume =
            items(self.field("/spec/volumes")).find(|it| it.get("name") == mount.get("name"))?;
        let root = Path::new(text(volume, "/hostPath/path")?);
        Some(root.join(text(mount, "/subPath").unwrap_or_default()).join(rest).iter().collect())
    }

    fn check_pod(&self) -> Result<(), Unsupported> {
        if self.field("/spec/containers/1").or(self.field("/spec/initContainers/0")).is_some() {
            return Err(Unsupported::Sidecar);
        }
        let annotation = "/metadata/annotations/kubeadm.kubernetes.io~1etcd.advertise-client-urls";
        if self.field(annotation).is_none() {
            return Err(Unsupported::NotKubeadm("it lacks kubeadm's annotation"));
        }
        let program = self.of_container("command/0").and_then(Value::as_str).map(Path::new);
        if !program.is_some_and(|program| program.ends_with("etcd")) {
            return Err(Unsupported::NotKubeadm("its command is not etcd"));
        }
        let user = self.of_container("securityContext/runAsUser");
        match user.or(self.field("/spec/securityContext/runAsUser")).and_then(Value::as_i64) {
            None | Some(0) => Ok(()),
            Some(_) => Err(Unsupported::Rootless),
        }
    }

    /// The value of a flag, or of its environment variable.
    fn value<'a>(&'a self, arguments: &'a Arguments, flag: &str) -> Option<&'a str> {
        let name = Arguments::variable(flag);
        let variable = items(self.of_container("env")).find(|it| text(it, "/name") == Some(&name));
        arguments.get(flag).or_else(|| text(variable?, "/value"))
    }

    fn is_host_path(&self, dir: &Path) -> bool {
        let is_dir = |path: Option<&str>| path.map(Path::new) == Some(dir);
        let mount = items(self.of_container("volumeMounts"))
            .find(|mount| is_dir(text(mount, "/mountPath")) && mount.get("subPath").is_none());
        items(self.field("/spec/volumes")).any(|volume| {
            mount.is_some_and(|mount| mount.get("name") == volume.get("name"))
                && is_dir(text(volume, "/hostPath/path"))
        })
    }
}

/// The peer, the client and the loopback address.
fn addresses(arguments: &Arguments) -> Result<(SocketAddr, SocketAddr, SocketAddr), Unsupported> {
    let ports = Ports::SELF_HOSTED;
    let single = |flag, port: u16, rule| {
        let address = arguments.get(flag).and_then(url::strict_address);
        address.filter(|address| address.port() == port).ok_or(Unsupported::Value(flag, rule))
    };
    let peer = single("initial-advertise-peer-urls", ports.peer, "https://<IP>:2380")?;
    let client = single("advertise-client-urls", ports.client, "https://<IP>:2379")?;
    if client.ip() != peer.ip() {
        return Err(Unsupported::Value("advertise-client-urls", "at the IP of the peer URL"));
    }
    let listens = arguments.list("listen-client-urls").any(|it| url::address(it) == Some(client));
    let rule = "https://127.0.0.1:2379 and the advertised URL, without a wildcard address";
    let loopback = arguments.loopback().filter(|address| listens && address.port() == ports.client);
    let has_metrics = arguments.list("listen-metrics-urls").any(|listed| {
        let hosts = ["127.0.0.1", "0.0.0.0", "[::]"];
        hosts.iter().any(|host| listed == format!("http://{host}:{}", ports.metrics))
    });
    if !has_metrics {
        let rule = "a list with http://127.0.0.1:2381 or http://0.0.0.0:2381";
        return Err(Unsupported::Value("listen-metrics-urls", rule));
    }
    Ok((peer, client, loopback.ok_or(Unsupported::Value("listen-client-urls", rule))?))
}

fn items(list: Option<&Value>) -> impl Iterator<Item = &Value> {
    list.and_then(Value::as_array).into_iter().flatten()
}

fn text<'a>(value: &'a Value, pointer: &str) -> Option<&'a str> {
    value.pointer(pointer)?.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubeadm::testing::STOCK;

    fn member(from: &str, to: &str) -> Result<Member, Unsupported> {
        assert!(STOCK.contains(from), "{from}");
        Manifest::parse(STOCK.replacen(from, to, 1)).unwrap().member()
    }

    #[test]
    fn kubeadms_manifest_is_supported() {
        let expected = Member {
            name: "cp1".into(),
            peer: "10.0.0.1:2380".parse().unwrap(),
            client: "10.0.0.1:2379".parse().unwrap(),
            loopback: "127.0.0.1:2379".parse().unwrap(),
            data_dir: "/var/lib/etcd".into(),
            pki_dir: "/etc/kubernetes/pki/etcd".into(),
            quota: 2 << 30,
        };
        assert_eq!(member("", ""), Ok(expected));
        let variable = "    env: [{name: ETCD_QUOTA_BACKEND_BYTES, value: '77'}]\n    image:";
        assert_eq!(member("    image:", variable).unwrap().quota, 77);
        assert!(member("--snapshot-count=10000", "--force-new-cluster=false").is_ok());
    }

    #[test]
    fn the_data_directory_is_the_one_on_the_node() {
        let edited = |from, to| Manifest::parse(STOCK.replacen(from, to, 1)).unwrap().data_dir();
        assert_eq!(edited("path: /var/lib/etcd", "path: /restored"), Some("/restored".into()));
        let flag = "--data-dir=/var/lib/etcd";
        assert_eq!(edited(flag, "--data-dir=/var/lib/etcd/new"), Some("/var/lib/etcd/new".into()));
        assert_eq!(edited(flag, "--data-dir=/in-the-container"), None);
    }

    #[test]
    fn what_the_keeper_cannot_run_is_refused_by_name() {
        let listeners = "https://127.0.0.1:2379,https://10.0.0.1:2379";
        for (from, to, named) in [
            ("--snapshot-count=10000", "--wal-dir=/wal", "--wal-dir"),
            ("--snapshot-count=10000", "--force-new-cluster", "--force-new-cluster"),
            (
                "    image:",
                "    env: [{name: ETCD_CONFIG_FILE, value: /c}]\n    image:",
                "--config-file",
            ),
            (listeners, "https://0.0.0.0:2379", "--listen-client-urls"),
            (
                "peer-urls=https://10.0.0.1",
                "peer-urls=https://cp1",
                "--initial-advertise-peer-urls",
            ),
            ("http://127.0.0.1:2381", "http://10.0.0.1:2381", "--listen-metrics-urls"),
            ("path: /var/lib/etcd", "path: /var/lib/restored", "--data-dir"),
            ("  hostNetwork:", "  - name: sidecar\n  hostNetwork:", "more than one container"),
            ("    image:", "    securityContext: {runAsUser: 999}\n    image:", "other than root"),
            ("    - etcd\n", "    - sh\n", "not written by kubeadm"),
        ] {
            let why = member(from, to).unwrap_err().to_string();
            assert!(why.contains(named), "{to}: {why}");
        }
    }
}
