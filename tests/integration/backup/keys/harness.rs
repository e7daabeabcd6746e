//! A node that kubeadm has set up in a directory, and a control plane on loopback that runs from it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use etcd_operator_backup::Store;
use etcd_operator_backup::keys::{self, Bundle, Node, Sealed, Version};
use etcd_operator_etcd::yaml;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::history::harness::runtime;
use crate::history::stored::keys as identities;
use crate::wait::wait_for;

pub const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/format-4/with-keys");
/// The UID in [`crate::backup::common::request`].
pub const UID: &str = "58e1";
pub const API_SERVER: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";
pub const TOKEN: &str = "the-token-of-the-administrator";

pub struct Machine(tempfile::TempDir);

impl Machine {
    pub fn blank() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// A node of kubeadm, whose API server was edited by hand to see `/srv/extra` as `/extra`.
    pub fn with_certificates_in(directory: &str) -> Self {
        let machine = Self::blank();
        machine.issue_certificates(directory);
        machine.kubeadm(&["control-plane", "all", "--cert-dir", directory]);
        machine.mount("extra", "/srv/extra");
        machine
    }

    /// The same, with a token file and encryption at rest.
    pub fn encrypting(rules: Value) -> Self {
        let machine = Self::with_certificates_in("/etc/kubernetes/pki");
        machine.add_flag("--token-auth-file=/extra/tokens.csv");
        machine.write("/srv/extra/tokens.csv", format!("{TOKEN},admin,admin,system:masters\n"));
        machine.add_flag("--encryption-provider-config=/extra/encryption.yaml");
        machine.encrypt(rules);
        machine
    }

    pub fn encrypt(&self, rules: Value) {
        let config = json!({
            "apiVersion": "apiserver.config.k8s.io/v1",
            "kind": "EncryptionConfiguration",
            "resources": rules,
        });
        self.write("/srv/extra/encryption.yaml", yaml::encode(&config).unwrap());
    }

    pub fn issue_certificates(&self, directory: &str) {
        let loopback = "--apiserver-cert-extra-sans=127.0.0.1";
        self.kubeadm(&["certs", "all", "--cert-dir", directory, loopback]);
    }

    fn kubeadm(&self, phase: &[&str]) {
        // With a version and an address, kubeadm looks up neither.
        let version = stdout(kubernetes("kubeadm").args(["version", "-o", "short"])).unwrap();
        let mut command = kubernetes("kubeadm");
        command.arg("--rootfs").arg(self.root()).args(["init", "phase"]).args(phase);
        command.args(["--kubernetes-version", version.trim()]);
        stdout(command.arg("--apiserver-advertise-address=192.0.2.1")).unwrap();
    }

    pub fn root(&self) -> &Path {
        self.0.path()
    }

    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        self.root().join(path.as_ref().strip_prefix("/").unwrap())
    }

    pub fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap()
    }

    pub fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        fs::write(self.path(path), content).unwrap();
    }

    pub fn link(&self, path: &str, target: &str) {
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(target, self.path(path)).unwrap();
    }

    pub fn add_flag(&self, flag: &str) {
        self.append("/spec/containers/0/command", json!(flag));
    }

    /// Mounts a path of the node into the API server's pod, at `/NAME`.
    pub fn mount(&self, name: &str, path: &str) {
        self.append("/spec/volumes", json!({ "name": name, "hostPath": { "path": path } }));
        let mount = json!({ "name": name, "mountPath": format!("/{name}") });
        self.append("/spec/containers/0/volumeMounts", mount);
    }

    fn append(&self, pointer: &str, item: Value) {
        let mut pod: Value = yaml::decode(self.read(API_SERVER).as_bytes()).unwrap();
        pod.pointer_mut(pointer).unwrap().as_array_mut().unwrap().push(item);
        self.write(API_SERVER, yaml::encode(&pod).unwrap());
    }

    pub fn node(&self) -> Node<'_> {
        Node { name: "cp1", root: self.root(), manifests: Path::new("/etc/kubernetes/manifests") }
    }

    pub fn collect(&self) -> Bundle {
        keys::collect(self.node()).unwrap()
    }
}

/// A provider with one key of 16, 24 or 32 bytes, whose base64 repeats `letter`.
pub fn provider(cipher: &str, name: &str, letter: &str, bytes: usize) -> Value {
    let secret = letter.repeat((bytes * 4).div_ceil(3)) + &"=".repeat((3 - bytes % 3) % 3);
    json!({ cipher: { "keys": [{ "name": name, "secret": secret }] } })
}

pub fn rule(resource: &str, providers: &[&Value]) -> Value {
    json!({ "resources": [resource], "providers": providers })
}

pub fn seal(bundle: &Bundle, now: Timestamp) -> Sealed {
    bundle.seal(UID, &identities().recipients(), now).unwrap()
}

pub fn save(store: &Store, sealed: &Sealed) -> Version {
    runtime().block_on(keys::save(store, sealed)).unwrap()
}

pub fn fixture_bundle() -> Bundle {
    let store = Store::directory(Path::new(FIXTURE)).unwrap();
    let versions = runtime().block_on(keys::list(&store)).unwrap().intact;
    runtime().block_on(keys::load(&store, &versions[0])).unwrap().open(&identities()).unwrap()
}

fn kubernetes(program: &str) -> Command {
    Command::new(crate::api_server::kube_bin(program))
}

/// The output of a command, or its errors.
pub fn stdout(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// The processes are killed when this is dropped.
pub struct ControlPlane<'a> {
    machine: &'a Machine,
    processes: Vec<Child>,
}

impl<'a> ControlPlane<'a> {
    /// Starts an API server with a bundle's flags and a machine's files, and waits until it is ready.
    pub fn start(machine: &'a Machine, bundle: &Bundle, etcd_url: &str) -> Self {
        let port = crate::ports::reserve(1);
        let mut command = kubernetes("kube-apiserver");
        for flag in bundle.api_server.portable_flags() {
            let file = bundle.api_server.host_path(Path::new(&flag.value));
            let value = file.map_or(flag.value.clone().into(), |file| machine.path(file));
            command.arg(format!("--{}={}", flag.name, value.display()));
        }
        command.args(["--bind-address=127.0.0.1", "--advertise-address=192.0.2.1"]);
        command.args([format!("--secure-port={port}"), format!("--etcd-servers={etcd_url}")]);
        let cluster = json!({
            "server": format!("https://127.0.0.1:{port}"),
            "certificate-authority": "etc/kubernetes/pki/ca.crt",
        });
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{ "name": "test", "cluster": cluster }],
            "users": [{ "name": "admin", "user": { "token": TOKEN } }],
            "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "admin" } }],
        });
        machine.write("/kubeconfig", kubeconfig.to_string());
        let mut control_plane = Self { machine, processes: Vec::new() };
        control_plane.spawn(&mut command);
        control_plane.wait_until("get --raw /readyz");
        control_plane.wait_until("get configmap extension-apiserver-authentication");
        control_plane
    }

    /// Runs the controller that publishes the CA for pods.
    pub fn publish_root_ca(&mut self) {
        self.spawn(kubernetes("kube-controller-manager").args([
            "--kubeconfig=kubeconfig",
            "--root-ca-file=etc/kubernetes/pki/ca.crt",
            "--controllers=root-ca-certificate-publisher-controller",
            "--leader-elect=false",
            "--secure-port=0",
        ]));
        self.wait_until("get configmap kube-root-ca.crt");
    }

    fn spawn(&mut self, command: &mut Command) {
        let log = fs::File::options().create(true).append(true).open(self.machine.path("/log"));
        command.current_dir(self.machine.root()).stderr(log.unwrap());
        self.processes.push(command.spawn().unwrap());
    }

    pub fn wait_until(&self, line: &str) {
        wait_for(line, || self.machine.read("/log"), || self.kubectl(line).ok());
    }

    /// Runs kubectl in `kube-system`, and in the machine's root directory.
    pub fn kubectl(&self, line: &str) -> Result<String, String> {
        let mut command = kubernetes("kubectl");
        command.args(["--kubeconfig=kubeconfig", "--cache-dir=cache", "--namespace=kube-system"]);
        stdout(command.current_dir(self.machine.root()).args(line.split_whitespace()))
    }
}

impl Drop for ControlPlane<'_> {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
