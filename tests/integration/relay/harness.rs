//! Real etcd members on loopback, each behind a proxy that can lose its answers, and relays in
//! front of them.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use etcd_client::{Client, Compare, CompareOp, Txn, TxnOp, WatchStream};
use etcd_operator_node::files;
use etcd_operator_node::kubeadm::MemberSocket;
use etcd_operator_relay::files::{Config, Kubeadm, Paths};
use etcd_operator_test_etcd::{self as fixture, Cluster, Timeouts, find_leader, pki};
use etcd_operator_types::url;
use rustix::process::Signal;

use crate::keeper::common::{Bed, PATIENCE, etcd_bin, kill, port, wait_for};

pub struct Member {
    /// Its own URL bypasses the proxy.
    pub etcd: fixture::Member,
    /// The URL that it advertises, which is its proxy's.
    pub url: String,
    /// While set, requests reach etcd, and the connections that would carry its answers break.
    pub loses_answers: Arc<AtomicBool>,
    /// While set, each connection carries about 300 kB/s to etcd, so that requests queue.
    pub is_slow: Arc<AtomicBool>,
    /// The proxy's connections to etcd.
    connections: Arc<Mutex<Vec<Weak<TcpStream>>>>,
    /// The proxy's listener. Without it, the proxy stops accepting.
    listener: Arc<Mutex<Option<TcpListener>>>,
    trap: Arc<Mutex<Option<Trap>>>,
}

struct Trap {
    bytes_left: usize,
    action: Box<dyn FnOnce() + Send>,
}

impl Trap {
    /// Counts bytes that are about to pass, and runs the action once they are enough.
    fn count(slot: &Mutex<Option<Self>>, bytes: usize) {
        let due = slot.lock().unwrap().take_if(|trap| {
            trap.bytes_left = trap.bytes_left.saturating_sub(bytes);
            trap.bytes_left == 0
        });
        if let Some(trap) = due {
            (trap.action)();
        }
    }
}

impl Member {
    /// A member that advertises this URL, which is its own if it has no proxy.
    pub fn new(etcd: fixture::Member, url: String) -> Self {
        let (loses_answers, is_slow, connections, listener, trap) = Default::default();
        Self { etcd, url, loses_answers, is_slow, connections, listener, trap }
    }

    /// Runs `action` once the proxy has read so many more bytes, in either direction. The connection
    /// with the last of them waits meanwhile.
    pub fn after_bytes(&self, bytes: usize, action: impl FnOnce() + Send + 'static) {
        *self.trap.lock().unwrap() = Some(Trap { bytes_left: bytes, action: Box::new(action) });
    }

    /// Leaves new connections unanswered, as a machine without power does. For that, the returned
    /// connections fill the listener's queue.
    pub fn ignore_new_connections(&self) -> Vec<TcpStream> {
        let listener = self.listener.lock().unwrap().take().unwrap();
        rustix::net::listen(&listener, 0).unwrap();
        let address = listener.local_addr().unwrap();
        let connect = || TcpStream::connect_timeout(&address, Duration::from_millis(200)).ok();
        std::iter::from_fn(connect).collect()
    }

    /// How many connections the proxy has accepted, including those that are closed.
    pub fn accepted_connections(&self) -> usize {
        self.connections.lock().unwrap().len()
    }

    pub fn cut_connections(&self) {
        self.cut_connections_after(0);
    }

    /// Cuts all connections but the first `spared` that the proxy has accepted.
    pub fn cut_connections_after(&self, spared: usize) {
        let connections = self.connections.lock().unwrap();
        for connection in connections.iter().skip(spared).filter_map(Weak::upgrade) {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }

    pub fn signal(&self, signal: Signal) {
        self.etcd.signal(signal);
    }

    pub fn stop(&mut self, signal: Signal) {
        self.signal(signal);
        self.etcd.wait_for_exit();
    }

    pub fn start(&mut self) {
        self.etcd.start();
    }
}

/// Starts a cluster whose members are named as on the nodes `n0`, `n1` and so on. Several members
/// have real timeouts, because each test of them stops leaders.
pub fn cluster(bed: &Bed, size: usize, flags: &[&str]) -> Vec<Member> {
    cluster_of(&etcd_bin("etcd"), bed, size, flags)
}

pub fn cluster_of(etcd: &Path, bed: &Bed, size: usize, flags: &[&str]) -> Vec<Member> {
    etcd_operator_tls::install_provider();
    let member = |node| {
        let mut member =
            fixture::Member::new(&format!("n{node}-1"), "https").with_certificates(&bed.ca);
        member.program = etcd.into();
        member.flags.extend(flags.iter().map(ToString::to_string));
        member
    };
    let timeouts = if size == 1 { Timeouts::SoleVoter } else { Timeouts::Real };
    let cluster =
        Cluster::of((0..size).map(member).collect(), bed.ca.clone()).with_timeouts(timeouts);
    let members = Vec::from_iter(cluster.members.into_iter().map(start_behind_proxy));
    members.iter().for_each(|member| member.etcd.wait_until_serving());
    members
}

fn start_behind_proxy(mut etcd: fixture::Member) -> Member {
    let advertised = port();
    let url = format!("https://127.0.0.1:{advertised}");
    etcd.set_flag("advertise-client-urls", &url);
    let mut member = Member::new(etcd, url);
    proxy(advertised, &member);
    member.etcd.start_listening();
    member
}

fn proxy(from: u16, member: &Member) {
    let to = url::address(&member.etcd.url).unwrap().port();
    let loses_answers = Arc::clone(&member.loses_answers);
    let is_slow = Arc::clone(&member.is_slow);
    let connections = Arc::clone(&member.connections);
    let trap = Arc::clone(&member.trap);
    let listener = TcpListener::bind(("127.0.0.1", from)).unwrap();
    let accepting = Arc::clone(&member.listener);
    *accepting.lock().unwrap() = Some(listener.try_clone().unwrap());
    thread::spawn(move || {
        for client in listener.incoming().flatten().map(Arc::new) {
            while accepting.lock().unwrap().is_none() {
                thread::park();
            }
            let Ok(etcd) = TcpStream::connect(("127.0.0.1", to)).map(Arc::new) else { continue };
            connections.lock().unwrap().push(Arc::downgrade(&etcd));
            copy(
                Arc::clone(&client),
                Arc::clone(&etcd),
                Arc::default(),
                Arc::clone(&is_slow),
                &trap,
            );
            copy(etcd, client, Arc::clone(&loses_answers), Arc::default(), &trap);
        }
    });
}

fn copy(
    from: Arc<TcpStream>,
    to: Arc<TcpStream>,
    breaks: Arc<AtomicBool>,
    is_slow: Arc<AtomicBool>,
    trap: &Arc<Mutex<Option<Trap>>>,
) {
    let trap = Arc::clone(trap);
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 14];
        to.set_nodelay(true).unwrap();
        while let Ok(count @ 1..) = (&*from).read(&mut buffer) {
            Trap::count(&trap, count);
            if breaks.load(Ordering::Relaxed) || (&*to).write_all(&buffer[..count]).is_err() {
                break;
            }
            if is_slow.load(Ordering::Relaxed) {
                thread::sleep(Duration::from_micros(3 * count as u64));
            }
        }
        let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
    });
}

/// The index of the member that leads.
pub fn leader(members: &[Member]) -> usize {
    find_leader(&Vec::from_iter(members.iter().map(|member| member.etcd.as_voter())))
}

pub fn move_leader(members: &[Member]) {
    let from = leader(members);
    let to = members[(from + 1) % members.len()].etcd.id();
    let _ = members[from].etcd.try_etcdctl(&["move-leader", &format!("{to:x}")]);
}

/// A relay as `relay install` leaves it, run as its pod would.
pub struct Relay {
    root: PathBuf,
    pub paths: Paths,
    pub port: u16,
    /// The soft and the hard limit on open files.
    pub open_files: &'static str,
    pub trial_seconds: u32,
    supervisor: Option<Child>,
}

impl Relay {
    pub fn new(bed: &Bed, node: &str) -> Self {
        let root = bed.tmp.path().join(node);
        std::fs::create_dir_all(root.join("manifests")).unwrap();
        // As the kubelet creates the directory in `/run`, whatever the umask is.
        std::fs::set_permissions(&root, PermissionsExt::from_mode(0o755)).unwrap();
        std::fs::write(root.join("ca.pem"), format!("{}{}", bed.ca.certificate, bed.ca.key))
            .unwrap();
        let paths = Paths { dir: root.join("operator/kube-system/kube-etcd") };
        let port = crate::ports::reserve(2);
        Self { root, paths, port, open_files: "1024:", trial_seconds: 2, supervisor: None }
    }

    /// Installs and starts one that knows this endpoint.
    pub fn started(bed: &Bed, node: &str, endpoint: &str) -> Self {
        let mut relay = Self::new(bed, node);
        let installed = relay.install(endpoint, &[]);
        assert!(installed.status.success(), "{installed:?}");
        relay.start();
        relay
    }

    pub fn install(&self, endpoint: &str, more: &[&str]) -> Output {
        let mut command = Command::new(crate::operator_path());
        command
            .args(["relay", "install", "--image=etcd.test/etcd:v3", "--boot-endpoint", endpoint])
            .args(more);
        command
            .arg(format!("--port={}", self.port))
            .arg("--node")
            .arg(self.root.file_name().unwrap());
        for (flag, name) in [
            ("--ca-cert", "ca.pem"),
            ("--static-pod-path", "manifests"),
            ("--operator-root", "operator"),
        ] {
            command.arg(flag).arg(self.root.join(name));
        }
        command.output().unwrap()
    }

    pub fn start(&mut self) {
        self.spawn();
        self.until("it reports", |relay| !relay.get("/status").is_empty());
    }

    pub fn restart(&mut self) {
        self.kill();
        self.start();
    }

    pub fn spawn(&mut self) {
        let log = File::options().create(true).append(true).open(self.root.join("log")).unwrap();
        let mut command = Command::new("prlimit");
        command.arg(format!("--nofile={}", self.open_files)).arg(self.paths.binary());
        command.args(["relay", "run", &format!("--trial={}", self.trial_seconds), "--dir"]);
        self.supervisor = Some(command.arg(&self.paths.dir).stderr(log).spawn().unwrap());
    }

    pub fn change_config(&self, change: impl FnOnce(&mut Config)) {
        let mut config = files::read(&self.paths.config()).unwrap().unwrap();
        change(&mut config);
        files::write(&self.paths.config(), &config).unwrap();
    }

    /// Restarts it as on a kubeadm node with this member. Returns the URL that it has taken over.
    pub fn take_over(&mut self, member: &Member) -> String {
        let (address, held) = (SocketAddr::from(([127, 0, 0, 1], port())), self.root.join("held"));
        let member = [&member.etcd.url, &member.url].map(|url| url::address(url).unwrap()).into();
        self.change_config(|config| config.kubeadm = Some(Kubeadm { address, held, member }));
        self.restart();
        self.set_held(true);
        format!("https://{address}")
    }

    /// Restarts its node's member with the socket that the keeper would add.
    pub fn give_socket(&self, member: &mut Member) -> PathBuf {
        let socket = MemberSocket::beside(&self.root.join("held"));
        let listeners = format!("{},{}", member.etcd.url, socket.prepare().unwrap());
        member.etcd.set_flag("listen-client-urls", listeners);
        member.etcd.stop();
        member.start();
        member.etcd.wait_until_serving();
        socket.path()
    }

    /// Tells it, as the keeper does, whether it is to have etcd's loopback port.
    pub fn set_held(&self, is_held: bool) {
        let held = self.root.join("held");
        if is_held { std::fs::write(held, "") } else { std::fs::remove_file(held) }.unwrap();
        self.until("it follows", |relay| relay.status().has_taken_over == is_held);
    }

    /// As the end of its container would. A worker may hold the port for a moment longer.
    pub fn kill(&mut self) {
        let workers = self.workers();
        if let Some(mut supervisor) = self.supervisor.take() {
            let _ = (supervisor.kill(), supervisor.wait());
        }
        for pid in workers {
            kill(pid, Signal::KILL);
        }
    }

    pub fn workers(&self) -> Vec<u32> {
        let children = self
            .supervisor
            .as_ref()
            .map(|supervisor| format!("/proc/{0}/task/{0}/children", supervisor.id()));
        let children =
            children.and_then(|path| std::fs::read_to_string(path).ok()).unwrap_or_default();
        children.split_whitespace().map(|pid| pid.parse().unwrap()).collect()
    }

    pub fn url(&self) -> String {
        etcd_operator_relay::url(self.port)
    }

    /// The body of a page on its status port; empty if there is no answer.
    pub fn get(&self, path: &str) -> String {
        let mut response = String::new();
        if let Ok(mut stream) = TcpStream::connect(("127.0.0.1", self.port + 1)) {
            let _ = (
                // A worker that hangs must not hang the test.
                stream.set_read_timeout(Some(PATIENCE)),
                write!(stream, "GET {path} HTTP/1.0\r\n\r\n"),
                stream.read_to_string(&mut response),
            );
        }
        response.split_once("\r\n\r\n").unwrap_or_default().1.to_owned()
    }

    pub fn status(&self) -> etcd_operator_relay::status::Status {
        serde_json::from_str(&self.get("/status")).unwrap_or_default()
    }

    /// The value of a series, named without the prefix of all metrics.
    pub fn metric(&self, series: &str) -> f64 {
        let (metrics, name) = (self.get("/metrics"), format!("etcd_operator_relay_{series} "));
        metrics
            .lines()
            .find_map(|line| line.strip_prefix(&name)?.parse().ok())
            .unwrap_or_else(|| panic!("no {name}in {metrics}"))
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.root.join("log")).unwrap_or_default()
    }

    pub fn clear_log(&self) {
        std::fs::write(self.root.join("log"), "").unwrap();
    }

    pub fn until(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        wait_for(what, || self.log(), || holds(self).then_some(()));
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}{}", self.log(), self.get("/metrics"));
        }
        self.kill();
    }
}

/// etcdctl, which has the API server's client library. It is killed when this is dropped.
pub struct Etcdctl(pub Child);

impl Etcdctl {
    pub fn start(bed: &Bed, url: &str, arguments: &[&str], output: &str) -> Self {
        let pki = bed.client_pki();
        let mut command = Command::new(etcd_bin("etcdctl"));
        for (flag, name) in
            [("--cacert", "ca.crt"), ("--cert", "client.crt"), ("--key", "client.key")]
        {
            command.arg(flag).arg(pki.join(name));
        }
        let output = File::create(bed.tmp.path().join(output)).unwrap();
        Self(
            command
                .args(["--endpoints", url, "--command-timeout=5m"])
                .args(arguments)
                .stdout(output)
                .spawn()
                .unwrap(),
        )
    }
}

impl Drop for Etcdctl {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// A client that never retries, with a certificate of this bed's CA.
pub async fn client(bed: &Bed, url: &str) -> Client {
    Client::connect([url], Some(pki::client_options(&bed.client_pki()))).await.unwrap()
}

pub async fn watching(etcd: &mut Client) -> WatchStream {
    let mut watch = etcd.watch("/any", None).await.unwrap();
    assert!(watch.message().await.unwrap().unwrap().created());
    watch
}

/// A client that has a watch and has written, as an API server.
pub async fn api_server(bed: &Bed, url: &str) -> (Client, WatchStream) {
    let mut etcd = client(bed, url).await;
    etcd.txn(create("/lease", "x")).await.unwrap();
    let watch = watching(&mut etcd).await;
    (etcd, watch)
}

/// A write as the API server sends it.
pub fn if_unchanged(key: &str, revision: i64, write: TxnOp) -> Txn {
    Txn::new()
        .when([Compare::mod_revision(key, CompareOp::Equal, revision)])
        .and_then([write])
        .or_else([TxnOp::get(key, None)])
}

pub fn create(key: &str, value: impl Into<Vec<u8>>) -> Txn {
    if_unchanged(key, 0, TxnOp::put(key, value, None))
}
