//! An adopted member serves its relay on a Unix socket, which gives no client more than it had.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use etcd_operator_test_etcd::http::Server;
use rustix::process::Signal;

use super::harness::{Member, Relay, cluster, cluster_of};
use crate::keeper::common::{Bed, etcd_bin};

const NOBODY: u32 = 65534;

struct Node {
    member: Member,
    relay: Relay,
    /// The URL that the relay has taken over.
    url: String,
    socket: PathBuf,
}

impl Node {
    fn adopt(bed: &Bed, mut member: Member) -> Self {
        let mut relay = Relay::started(bed, "n0", &member.url);
        let socket = relay.give_socket(&mut member);
        let url = relay.take_over(&member);
        let node = Self { member, relay, url, socket };
        node.assert_serves(bed, r#""is_on_socket":true"#);
        node
    }

    /// `transport` is what the log says of the relay's newest link.
    fn assert_serves(&self, bed: &Bed, transport: &str) {
        self.relay.until(transport, |relay| {
            let log = relay.log();
            let newest = log.lines().rfind(|line| line.contains("is_on_socket"));
            newest.is_some_and(|line| line.contains(transport)) && relay.status().home.is_some()
        });
        bed.etcdctl(&self.url, &["put", "/key", "value"]);
    }
}

fn serves_on_the_socket_and_without_it(etcd: &Path) {
    let bed = Bed::new();
    let mut node = Node::adopt(&bed, cluster_of(etcd, &bed, 1, &[]).remove(0));
    let certificate = bed.client_pki().join("client.crt");
    let http = Server { url: &node.url, certificate: Some(&certificate) };
    http.get("/health").unwrap();
    let found = http.post("/v3/kv/range", &[], br#"{"key": "L2tleQ=="}"#).unwrap();
    assert!(found.body.contains("dmFsdWU="), "etcd's gateway has answered {}", found.body);

    // The killed etcd leaves its file behind.
    node.member.stop(Signal::KILL);
    node.member.etcd.set_flag("listen-client-urls", node.member.etcd.url.clone());
    node.member.start();
    assert!(node.socket.exists());
    node.assert_serves(&bed, r#""is_on_socket":false"#);
}

#[test]
#[ignore = "needs etcd, etcd 3.5 and etcd 3.7; long"]
fn each_version_serves_on_the_socket_and_keeps_its_http_and_the_relay_falls_back_on_tls() {
    let others = ["etcd-3.5", "etcd-3.7"].map(etcd_operator_test_etcd::other_etcd);
    for etcd in others {
        serves_on_the_socket_and_without_it(&etcd);
    }
    serves_on_the_socket_and_without_it(&etcd_bin("etcd"));
}

/// etcd drains its TLS listener for seconds, and may close the socket only afterwards.
#[test]
#[ignore = "needs etcd"]
fn the_relay_leaves_the_socket_when_its_tls_connections_end() {
    let bed = Bed::new();
    let node = Node::adopt(&bed, cluster(&bed, 1, &[]).remove(0));
    let losses = |relay: &Relay| relay.log().matches("the connection was closed").count();
    let before = losses(&node.relay);
    node.member.cut_connections();
    node.relay.until("it closes the link", |relay| losses(relay) > before);
    node.assert_serves(&bed, r#""is_on_socket":true"#);
}

#[test]
#[ignore = "needs etcd"]
fn the_relay_returns_to_its_certificate_when_authentication_is_enabled() {
    let bed = Bed::new();
    let node = Node::adopt(&bed, cluster(&bed, 1, &[]).remove(0));
    let etcdctl = |args: &[&str]| node.member.etcd.etcdctl(args);
    etcdctl(&["role", "add", "root"]);
    let certificates = [node.relay.paths.pki(), node.member.etcd.pki(), bed.client_pki()];
    let names = certificates.map(|pki| common_name(&pki.join("client.crt")));
    for user in
        std::collections::BTreeSet::from_iter(names.iter().map(String::as_str).chain(["root"]))
    {
        etcdctl(&["user", "add", user, "--no-password"]);
        etcdctl(&["user", "grant-role", user, "root"]);
    }
    let mut enable = Command::new(etcd_bin("etcdctl"));
    enable.args(["auth", "enable"]).envs(node.member.etcd.etcdctl_variables());
    assert!(enable.output().unwrap().status.success());
    node.assert_serves(&bed, r#""is_on_socket":false"#);
}

fn common_name(certificate: &Path) -> String {
    let pem = std::fs::read(certificate).unwrap();
    let (_, block) = x509_parser::pem::parse_x509_pem(&pem).unwrap();
    let parsed = block.parse_x509().unwrap();
    parsed.subject().iter_common_name().next().unwrap().as_str().unwrap().to_owned()
}

#[test]
#[ignore = "needs etcd and root; long"]
fn no_other_user_can_connect_to_the_socket() {
    let bed = Bed::new();
    let node = Node::adopt(&bed, cluster(&bed, 1, &[]).remove(0));
    let open_to_all =
        |path: &Path| std::fs::set_permissions(path, PermissionsExt::from_mode(0o777));
    // The user must be able to reach the program, and the directory above the socket's.
    let etcdctl = bed.tmp.path().join("etcdctl");
    std::fs::copy(etcd_bin("etcdctl"), &etcdctl).unwrap();
    open_to_all(bed.tmp.path()).unwrap();
    open_to_all(&node.socket).unwrap();
    let may_read = |user: u32| {
        let mut get = Command::new(&etcdctl);
        get.arg(format!("--endpoints=unix://{}", node.socket.display())).args(["get", "/key"]);
        get.uid(user).gid(user).output().unwrap().status.success()
    };
    assert!(may_read(0) && !may_read(NOBODY));
    open_to_all(node.socket.parent().unwrap()).unwrap();
    assert!(may_read(NOBODY), "it was not the directory that kept the user out");
}

#[test]
#[ignore = "needs etcd and root"]
fn the_relay_does_not_use_a_socket_on_which_another_user_listens() {
    let bed = Bed::new();
    let node = Node::adopt(&bed, cluster(&bed, 1, &[]).remove(0));
    let replaced = node.socket.with_extension("replaced");
    let socket = UnixListener::bind(&replaced).unwrap();
    // The kernel reports the user of the thread that has called listen(2) last.
    std::thread::scope(|scope| {
        scope.spawn(|| {
            rustix::thread::set_thread_uid(rustix::process::Uid::from_raw(NOBODY)).unwrap();
            rustix::net::listen(&socket, 16).unwrap();
        });
    });
    std::fs::rename(replaced, &node.socket).unwrap();

    node.member.cut_connections();
    node.assert_serves(&bed, r#""is_on_socket":false"#);
    assert!(node.relay.log().contains("another user listens on the socket"));
}
