//! The commands choose a proxy as kubectl does.

use std::net::TcpListener;
use std::process::{Command, Stdio};

use serde_json::json;

use crate::wait::wait_for;

#[test]
fn a_server_on_loopback_is_reached_through_a_proxy_only_if_the_kubeconfig_says_so() {
    for (expected, no_proxy) in [("server", ""), ("proxy", ""), ("proxy", "127.0.0.1")] {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy_url = format!("http://{}", proxy.local_addr().unwrap());
        let kubeconfig = json!({
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "users": [{"name": "test", "user": {"token": "test"}}],
            "clusters": [{"name": "test", "cluster": {
                "server": format!("https://{}", server.local_addr().unwrap()),
                "insecure-skip-tls-verify": true,
                "proxy-url": (expected == "proxy").then_some(&proxy_url),
            }}],
        });
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, kubeconfig.to_string()).unwrap();

        let mut install = Command::new(crate::operator_path())
            .args(["install", "--image", "localhost/etcd-operator:test"])
            .env_clear()
            .env("KUBECONFIG", file.path())
            .env("HTTPS_PROXY", &proxy_url)
            .env("NO_PROXY", no_proxy)
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let contacted = wait_for("a connection", String::new, || {
            [("server", &server), ("proxy", &proxy)].into_iter().find_map(|(name, listener)| {
                listener.set_nonblocking(true).unwrap();
                listener.accept().is_ok().then_some(name)
            })
        });
        install.kill().unwrap();
        install.wait().unwrap();
        assert_eq!(contacted, expected, "with NO_PROXY={no_proxy}");
    }
}
