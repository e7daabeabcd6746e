//! The commands accept the endpoints, snapshots and kubeconfigs that etcdctl and kubectl accept.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::mpsc;

use serde_json::Value;

use crate::install::harness::{Cluster, ROOT};

const CLIENT: &str =
    "export ETCDCTL_CACERT=api/ca.crt ETCDCTL_CERT=api/admin.crt ETCDCTL_KEY=api/admin.key";

#[test]
fn snapshots_of_other_tools_are_read_or_rejected_with_advice() {
    let cluster = Cluster::empty();
    let described: Value =
        serde_json::from_slice(&std::fs::read(cluster.shell.path("api/bed.json")).unwrap())
            .unwrap();
    let endpoint = described["boot"]["clientEndpoint"].as_str().unwrap();
    let run = |line: &str| {
        cluster.run(&format!("PATH=$({ROOT}/tests/tools.sh etcd):$PATH; {CLIENT}; {line}"))
    };
    let operator = |line: &str| run(&format!("etcd-operator snapshot {line}"));

    run(&format!(
        "etcdctl --endpoints {endpoint} snapshot save plain.db; gzip -k plain.db; tar -czf \
         all.tar.gz plain.db"
    ))
    .ok();
    operator("verify plain.db plain.db.gz").ok();
    operator("get plain.db.gz again.db; cmp plain.db again.db").ok();
    operator("verify all.tar.gz").fails(1, &["a tar archive; extract"]);
    run("head -c 32768 plain.db > cut.db; head -c -9 plain.db.gz > cut.gz").ok();
    operator("verify cut.db").fails(1, &["truncated or damaged"]);
    operator("verify cut.gz").fails(1, &["cannot be read completely"]);

    // The advice for a copied database works.
    run("etcdutl snapshot restore plain.db --data-dir restored; cp restored/member/snap/db copied")
        .ok();
    let refusal = operator("verify copied").stderr;
    let (_, advice) =
        refusal.lines().next().unwrap().split_once("append a checksum: ").expect(&refusal);
    run(&advice.replace("FILE", "copied")).ok();
    operator("restore snapshot.db from-copy").ok();

    let (closed, without_scheme) =
        (crate::ports::reserve(1), endpoint.trim_start_matches("https://"));
    run("mkdir saved").ok();
    let saved =
        operator(&format!("save saved --endpoints=https://127.0.0.1:{closed},{without_scheme}"));
    assert!(saved.stderr.contains(&format!("skipped https://127.0.0.1:{closed}")), "{saved:?}");
    saved.ok();

    // A backup that is larger than its manifest says.
    run("head -c 1G /dev/zero | gzip -1 > $(echo saved/*.zst)").ok();
    operator("get saved/*.zst large.db").fails(1, &["unpacks to more than the expected"]);
    operator("verify saved/*.zst").fails(1, &["unpacks to more than the expected"]);
    run("! ls large.*").ok();
}

/// A SOCKS5 proxy for IPv4 addresses on loopback. It reports each connection.
fn socks_proxy() -> (u16, mpsc::Receiver<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, (report, reports)) = (listener.local_addr().unwrap().port(), mpsc::channel());
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let (mut greeting, mut request) = ([0; 3], [0; 10]);
            client.read_exact(&mut greeting).and_then(|()| client.write_all(&[5, 0])).unwrap();
            client
                .read_exact(&mut request)
                .and_then(|()| client.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]))
                .unwrap();
            let server = TcpStream::connect((
                Ipv4Addr::LOCALHOST,
                u16::from_be_bytes([request[8], request[9]]),
            ))
            .unwrap();
            let _ = report.send(());
            for (mut from, mut to) in
                [(client.try_clone().unwrap(), server.try_clone().unwrap()), (server, client)]
            {
                std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            }
        }
    });
    (port, reports)
}

#[test]
fn a_kubeconfig_works_wherever_it_does_for_kubectl() {
    let cluster = Cluster::empty();
    let reaches_the_api = |setup: &str| {
        cluster
            .run(&format!("{setup}; etcd-operator ctl status"))
            .fails(1, &["the operator is not installed"]);
    };
    reaches_the_api("touch empty; KUBECONFIG=missing::empty:$KUBECONFIG");
    let (port, connections) = socks_proxy();
    reaches_the_api(&format!(
        "kubectl config set-cluster loopback --proxy-url=socks5://127.0.0.1:{port}"
    ));
    assert!(connections.try_recv().is_ok(), "the proxy was bypassed");
}
