//! An API server on loopback, and kubectl to talk to it.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use etcd_operator_test_etcd::temp_dir;
use serde_json::{Value, json};

use crate::api_server::{ApiServer, kube_bin};

pub const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The name and spec of an object, and part of the message that rejects it.
pub type Rejection = (&'static str, Value, &'static str);

/// An API server and its etcd, which are stopped when the test finishes.
pub struct Api {
    pub server: ApiServer,
    pub folder: tempfile::TempDir,
    pub kubectl: PathBuf,
}

impl Api {
    pub fn up() -> Self {
        let folder = temp_dir();
        Self { server: ApiServer::started(folder.path()), folder, kubectl: kube_bin("kubectl") }
    }

    pub fn kubectl(&self, args: &[&str], input: Option<&Value>) -> Output {
        let mut child = Command::new(&self.kubectl)
            .arg("--kubeconfig")
            .arg(self.folder.path().join("admin.kubeconfig"))
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let text = input.map(ToString::to_string).unwrap_or_default();
        child.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
        child.wait_with_output().unwrap()
    }

    /// Runs kubectl with a token and without the admin's certificate, which would take precedence.
    pub fn as_token(&self, token: &str, args: &[&str]) -> Output {
        let ca = self.folder.path().join("ca.crt");
        Command::new(&self.kubectl)
            .args([
                "--kubeconfig=/dev/null",
                "--server",
                &self.server.url,
                "--certificate-authority",
                ca.to_str().unwrap(),
                "--token",
                token,
            ])
            .args(args)
            .output()
            .unwrap()
    }

    pub fn ok(&self, args: &[&str], input: Option<&Value>) -> String {
        let out = self.kubectl(args, input);
        assert!(out.status.success(), "kubectl {args:?}: {}", String::from_utf8_lossy(&out.stderr));
        String::from_utf8_lossy(&out.stdout).into_owned()
    }

    pub fn create(&self, object: &Value) {
        self.ok(&["create", "-f", "-"], Some(object));
    }

    /// Reads a field of an object in `kube-system`.
    pub fn field(&self, resource: &str, name: &str, path: &str) -> String {
        let output = format!("jsonpath={{{path}}}");
        self.ok(&["get", resource, name, "-n", "kube-system", "-o", &output], None)
    }

    pub fn patch_cluster(&self, name: &str, patch: &str) {
        self.ok(&["patch", "etcd", name, "-n", "kube-system", "--type=merge", "-p", patch], None);
    }

    pub fn patch_cluster_status(&self, name: &str, patch: &str) {
        let flags = ["--subresource=status", "--type=merge", "-p", patch];
        self.ok(&[["patch", "etcd", name, "-n", "kube-system"].as_slice(), &flags].concat(), None);
    }

    /// Asserts that kubectl fails with this message.
    pub fn assert_rejected(&self, args: &[&str], input: Option<&Value>, message: &str) {
        let out = self.kubectl(args, input);
        let error = String::from_utf8_lossy(&out.stderr).into_owned();
        assert!(!out.status.success(), "kubectl {args:?} was accepted: {input:?}");
        assert!(error.contains(message), "kubectl {args:?}: wanted {message:?} in {error}");
    }
}

pub fn cluster(name: &str, spec: Value) -> Value {
    json!({
        "apiVersion": "etcd.database.coreos.com/v1beta2",
        "kind": "EtcdCluster",
        "metadata": {"name": name, "namespace": "kube-system"},
        "spec": spec,
    })
}

pub fn self_hosted(endpoint: &str) -> Value {
    json!({"size": 3, "selfHosted": {"bootMemberClientEndpoint": endpoint}})
}

pub const BOOT_ENDPOINT: &str = "https://10.0.0.1:12379";

/// A process that is killed when the test finishes.
pub struct Running(pub std::process::Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
