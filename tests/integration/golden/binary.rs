//! Runs the operator's binary, where needed against a stub of the Kubernetes API.

use std::process::{Child, Command};

use axum::http::{StatusCode, Uri};
use serde_json::{Value, json};

/// The binary with space-separated arguments. The environment is empty, so that no kubeconfig,
/// proxy or setting leaks in.
pub fn command(args: &str) -> Command {
    let mut command = Command::new(crate::operator_path());
    command.env_clear().args(args.split_whitespace());
    command
}

/// A process that is killed when the test finishes.
pub struct Running(pub Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// An API server with canned responses, for commands whose output depends only on the objects that
/// they read.
pub struct StubApi {
    kubeconfig: tempfile::NamedTempFile,
    _runtime: tokio::runtime::Runtime,
}

impl StubApi {
    /// `respond` gets the path below the namespace and the request body. It returns a document,
    /// plain text as a JSON string, or the HTTP status of a failure.
    pub fn start(
        respond: impl Fn(&str, &str) -> Result<Value, u16> + Clone + Send + Sync + 'static,
    ) -> Self {
        let handler = move |uri: Uri, body: String| {
            let path = uri
                .path()
                .split_once("/namespaces/kube-system/")
                .map_or(uri.path(), |(_, below)| below);
            std::future::ready(match respond(path, &body) {
                Ok(Value::String(text)) => (StatusCode::OK, text),
                Ok(document) => (StatusCode::OK, document.to_string()),
                Err(code) => {
                    let http = StatusCode::from_u16(code).unwrap();
                    let reason = http.canonical_reason().unwrap().replace(' ', "");
                    (
                        http,
                        json!({
                            "kind": "Status",
                            "status": "Failure",
                            "code": code,
                            "reason": reason,
                            "message": "stub",
                        })
                        .to_string(),
                    )
                }
            })
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "stub",
            "contexts": [{"name": "stub", "context": {"cluster": "stub", "user": "stub"}}],
            "clusters": [{
                "name": "stub",
                "cluster": {"server": format!("http://{}", listener.local_addr().unwrap())},
            }],
            "users": [{"name": "stub", "user": {}}],
        });
        runtime.spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
        let kubeconfig = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&kubeconfig, config.to_string()).unwrap();
        Self { kubeconfig, _runtime: runtime }
    }

    pub fn command(&self, args: &str) -> Command {
        let mut command = command(args);
        command.arg("--kubeconfig").arg(self.kubeconfig.path());
        command
    }
}
