//! The commands accept the endpoints, snapshots and kubeconfigs that etcdctl and kubectl accept.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::sync::mpsc;

use etcd_operator_test_etcd::Member;
use etcd_operator_test_etcd::pki::Ca;

use crate::install::harness::{Cluster, Shell};

const CLIENT: &str =
    "export ETCDCTL_CACERT=api/ca.crt ETCDCTL_CERT=api/admin.crt ETCDCTL_KEY=api/admin.key";

#[test]
#[ignore = "needs etcd and Kubernetes; soak"]
fn snapshots_of_other_tools_are_read_or_rejected_with_advice() {
    let cluster = Cluster::empty();
    let endpoint = &cluster.server.etcd.url;
    let run = |line: &str| cluster.run(&format!("PATH=$ETCD_BIN:$PATH; {CLIENT}; {line}"));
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
            splice(client, server);
        }
    });
    (port, reports)
}

/// An HTTP proxy for loopback. It reports each request.
fn http_proxy() -> (u16, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, (report, reports)) = (listener.local_addr().unwrap().port(), mpsc::channel());
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map(Result::unwrap);
            let request = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n");
            let server = TcpStream::connect(request.split(' ').nth(1).unwrap()).unwrap();
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
            let _ = report.send(request);
            splice(client, server);
        }
    });
    (port, reports)
}

fn splice(client: TcpStream, server: TcpStream) {
    for (mut from, mut to) in
        [(client.try_clone().unwrap(), server.try_clone().unwrap()), (server, client)]
    {
        std::thread::spawn(move || std::io::copy(&mut from, &mut to));
    }
}

#[test]
#[ignore = "needs etcd and Kubernetes; soak"]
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
    let (port, requests) = http_proxy();
    reaches_the_api(&format!(
        "kubectl config set-cluster loopback --proxy-url=http://me:p%40ss@127.0.0.1:{port}"
    ));
    assert!(requests.try_recv().unwrap().contains("Basic bWU6cEBzcw=="));
}

#[test]
#[ignore = "needs etcd, Kubernetes, openssl and curl; soak"]
fn the_api_is_reached_with_the_certificates_with_which_kubectl_reaches_it() {
    let cluster = Cluster::empty();
    let reaches_the_api = |setup: &str| {
        cluster.run(&format!("{setup}; kubectl get namespaces")).ok();
        cluster.run("etcd-operator ctl status").fails(1, &["the operator is not installed"]);
    };
    let sign = "-CA api/ca.crt -CAkey api/ca.key -days 1";
    reaches_the_api(&format!(
        "openssl ecparam -genkey -name prime256v1 -out v1.key
         openssl req -new -key v1.key -subj /O=system:masters/CN=v1 | openssl x509 -req {sign} -out v1.crt
         kubectl config set-credentials admin --client-certificate=v1.crt --client-key=v1.key"
    ));
    reaches_the_api(
        "kubectl config set-credentials admin --client-certificate=v1.crt --client-key=v1.key \
         --embed-certs",
    );
    // `openssl req -x509` sets CA:TRUE, and the API server loads the new file by itself.
    reaches_the_api(&format!(
        "openssl req -x509 -key api/server.key {sign} -subj /CN=renewed -out renewed.crt \
           -addext 'subjectAltName=IP:127.0.0.1,DNS:*.example.com'
         cat renewed.crt > api/server.crt
         server=$(kubectl config view -o jsonpath='{{.clusters[0].cluster.server}}')
         for _ in $(seq 900); do
           curl -skv $server 2>&1 | grep 'subject: CN=renewed' > /dev/null && break; sleep 0.1
         done"
    ));
    reaches_the_api("kubectl config set-cluster loopback --tls-server-name=api.example.com");
    for (setting, error) in [
        ("--tls-server-name=example.com", "not valid for name"),
        ("--tls-server-name=api.example.com --certificate-authority=v1.crt", "UnknownIssuer"),
    ] {
        cluster.run(&format!("kubectl config set-cluster loopback {setting}")).ok();
        cluster.run("etcd-operator ctl status").fails(1, &[error]);
    }
    reaches_the_api("kubectl config set-cluster loopback --insecure-skip-tls-verify");
}

#[test]
#[ignore = "needs etcd; soak"]
fn snapshots_are_saved_from_the_endpoints_that_etcdctl_takes() {
    let shell = Shell::new();
    let secure = crate::ports::port();
    let plain = crate::ports::port();
    let url = format!("https://127.0.0.1:{secure}");
    let mut etcd = Member::at("m0", &url, &crate::ports::url("http")).with_certificates(&Ca::new());
    let listeners = format!(
        "https://127.0.0.1:{secure},http://127.0.0.1:{plain},unixs://127.0.0.1:0,unix://plain:0"
    );
    etcd.set_flag("listen-client-urls", listeners);
    etcd.start_alone();
    let run = |line: &str| shell.run(&format!("cd {}; {line}", etcd.root.display()));
    let tls = "--cacert=pki/ca.crt --cert=pki/client.crt --key=pki/client.key";
    let absolute = etcd.root.join("plain:0");
    let saves = [
        format!("127.0.0.1:{secure} {tls}"),
        format!("https://127.0.0.1:{secure}/ {tls}"),
        format!("unixs://127.0.0.1:0 {tls}"),
        format!("http://127.0.0.1:{plain} {tls}"),
        format!("localhost:{plain}"),
        format!(":{plain}"),
        "unix://plain:0".to_owned(),
        format!("unix://{}", absolute.display()),
    ]
    .map(|it| {
        format!("etcdctl snapshot save theirs --endpoints={it}; etcd-operator snapshot save ours --endpoints={it}")
    });
    run(&format!("PATH=$ETCD_BIN:$PATH; mkdir ours; {}", saves.join("\n"))).ok();
    let stopped = format!("https://127.0.0.1:{}", crate::ports::reserve(1));
    let refused = run(&format!("etcd-operator snapshot save ours --endpoint {stopped} {tls}"));
    for once in [stopped.as_str(), "Connection refused"] {
        assert_eq!(refused.stderr.matches(once).count(), 1, "{refused:?}");
    }
    refused.fails(1, &[]);
}

/// A DNS server on loopback for which every name has the address 127.0.0.1. Returns its own.
fn dns_server() -> Ipv4Addr {
    let [high, low] = crate::ports::reserve(1).to_be_bytes();
    let address = Ipv4Addr::new(127, 53, high, low);
    let socket = UdpSocket::bind((address, 53)).unwrap();
    std::thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut buffer) {
            let mut message = buffer[..length].to_vec();
            message[2..4].copy_from_slice(&[0x81, 0x80]);
            if message.ends_with(&[0, 1, 0, 1]) {
                message[7] = 1;
                message.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 127, 0, 0, 1]);
            }
            socket.send_to(&message, from).unwrap();
        }
    });
    address
}

#[test]
#[ignore = "needs etcd, Kubernetes and root; soak"]
fn names_are_resolved_without_loading_the_machines_nss_modules() {
    let cluster = Cluster::empty();
    cluster
        .run(&format!(
            "echo 'void _exit(int); __attribute__((constructor)) void crash(void) {{ _exit(77); }}' |
               cc -shared -fPIC -xc - -o libnss_crash.so.2
             printf '%s: crash files dns\\n' hosts passwd > nsswitch.conf
             echo 127.0.0.1 in-hosts.test > hosts; echo nameserver {} > resolv.conf",
            dns_server()
        ))
        .ok();
    let on_that_machine = |line: &str| {
        cluster.run(&format!(
            "unshare -m bash -c 'for file in nsswitch.conf hosts resolv.conf; do mount --bind $file \
             /etc/$file; done; LD_LIBRARY_PATH=. {line}'"
        ))
    };
    on_that_machine("getent hosts in-hosts.test").fails(77, &[]);
    for name in ["in-hosts.test", "in-dns.test"] {
        cluster
            .run(&format!(
                "port=$(kubectl config view -o jsonpath='{{.clusters[0].cluster.server}}' | cut -d: -f3)
                 kubectl config set-cluster loopback --server=https://{name}:$port --tls-server-name=127.0.0.1"
            ))
            .ok();
        on_that_machine("etcd-operator ctl status").fails(1, &["the operator is not installed"]);
    }
}
