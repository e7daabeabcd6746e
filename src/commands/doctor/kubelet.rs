//! Compares the kubeconfig of the running kubelet with its machine, whose address or host name may
//! have changed at a reboot. The kubelet's key is not used.
//!
//! There are two checks: whether its `server` accepts a TCP connection, and whether its client
//! certificate is for the Node name that the kubelet would take now.

use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use etcd_operator_client::clock;
use etcd_operator_etcd::yaml;
use etcd_operator_node::control_plane::Process;
use etcd_operator_node::host::has_address;
use etcd_operator_plan::diagnosis::KubeletFault;
use etcd_operator_tls::pem_file;
use etcd_operator_types::url;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::Value;
use tokio::net::TcpStream;

use crate::local::{Machine, Program};

const DEFAULT_CERT_DIR: &str = "/var/lib/kubelet/pki";

/// A running kubelet.
pub(crate) struct Kubelet {
    process: Process,
    program: Program,
    kubeconfig_path: String,
    kubeconfig: Value,
}

impl Kubelet {
    /// The machine's kubelet, if its kubeconfig can be read.
    pub(crate) fn find(machine: &Machine) -> Option<Self> {
        let process = machine.processes().own.into_iter().find(|process| process.is("kubelet"))?;
        let program = Program::of(&process);
        let file = program.file("kubeconfig")?;
        let kubeconfig = yaml::decode(&std::fs::read(&file.path).ok()?).ok()?;
        Some(Self { process, program, kubeconfig_path: file.shown, kubeconfig })
    }

    /// Connects to the API server in the kubeconfig, if that is at an IP which this machine lacks.
    pub(crate) async fn unreachable_server(&self, timeout: Duration) -> Option<KubeletFault> {
        let is_proxy = |variable: &String| variable.eq_ignore_ascii_case("https_proxy");
        let environment = self.process.environment();
        let has_proxy = environment.iter().any(|(name, value)| is_proxy(name) && !value.is_empty())
            || self.setting("cluster", "proxy-url").is_some();
        // A test from here would prove nothing if the kubelet takes another route.
        if has_proxy || !self.shares_namespace("net") {
            return None;
        }
        let server = self.setting("cluster", "server")?.to_owned();
        let address = url::address(&server).filter(|address| !has_address(address.ip()))?;
        let error = match clock::within(timeout, TcpStream::connect(address)).await {
            Some(result) => result.err()?.to_string(),
            None => "no packet comes back".to_owned(),
        };
        Some(KubeletFault::Unreachable { kubeconfig: self.kubeconfig_path.clone(), server, error })
    }

    /// Compares the Node name that the kubelet takes at a start with the name in its certificate.
    pub(crate) fn other_name(&self) -> Option<KubeletFault> {
        // A cloud provider may choose the Node's name.
        if self.program.get("cloud-provider").is_some() {
            return None;
        }
        let (name, source) = match self.program.get("hostname-override") {
            Some(name) => (name, "--hostname-override"),
            None => (self.host_name()?, "the host name"),
        };
        let name = name.trim().to_lowercase();
        let certificate = pem_file::first(&self.client_certificate()?, "CERTIFICATE")?;
        let subject = etcd_operator_tls::subject(&certificate);
        let mut parts = subject.split([',', ' ']);
        let certified = parts.find_map(|part| part.strip_prefix("CN=system:node:"))?.to_owned();
        (name != certified).then_some(KubeletFault::OtherName { name, source, certified })
    }

    fn client_certificate(&self) -> Option<Vec<u8>> {
        if let Some(file) = self.setting("user", "client-certificate") {
            return self.read(&Path::new(&self.kubeconfig_path).parent()?.join(file));
        }
        let embedded = self.setting("user", "client-certificate-data")?;
        // A rotated certificate replaces the embedded one.
        let dir = self.program.get("cert-dir").unwrap_or_else(|| DEFAULT_CERT_DIR.into());
        let rotated = self.read(&Path::new(&dir).join("kubelet-client-current.pem"));
        rotated.or_else(|| BASE64_STANDARD.decode(embedded).ok())
    }

    /// Reads a file as the kubelet sees it. `kubelet-client-current.pem` is a symlink with an
    /// absolute target, which must be followed from the kubelet's root.
    fn read(&self, file: &Path) -> Option<Vec<u8>> {
        let target: PathBuf = match self.program.resolve(file).path.read_link() {
            Ok(target) => file.parent()?.join(target),
            Err(_) => file.to_owned(),
        };
        std::fs::read(self.program.resolve(&target).path).ok()
    }

    /// A field of the `cluster` or the `user` of the current context.
    fn setting(&self, kind: &str, field: &str) -> Option<&str> {
        let context = self.entry("context", self.kubeconfig.get("current-context")?)?;
        self.entry(kind, context.get(kind)?)?.get(field)?.as_str()
    }

    fn entry(&self, kind: &str, name: &Value) -> Option<&Value> {
        let entries = self.kubeconfig.get(format!("{kind}s"))?.as_array()?;
        entries.iter().find(|entry| entry.get("name") == Some(name))?.get(kind)
    }

    /// The host name that the kubelet sees. In a container, this command has another.
    fn host_name(&self) -> Option<String> {
        let of_thread = || rustix::system::uname().nodename().to_string_lossy().into_owned();
        if self.shares_namespace("uts") {
            return Some(of_thread());
        }
        let namespace = std::fs::File::open(self.process.dir.join("ns/uts")).ok()?;
        let read_inside = move || {
            let kind = LinkNameSpaceType::HostNameAndNISDomainName;
            move_into_link_name_space(namespace.as_fd(), Some(kind)).ok()?;
            Some(of_thread())
        };
        std::thread::spawn(read_inside).join().ok()?
    }

    fn shares_namespace(&self, kind: &str) -> bool {
        let namespace = |process: &Path| process.join("ns").join(kind).read_link().ok();
        let own = namespace(Path::new("/proc/thread-self"));
        own.is_some() && own == namespace(&self.process.dir)
    }
}
