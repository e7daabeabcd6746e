//! Real etcds of three versions whose databases reach a small quota, and the controller's own functions that get them back to taking writes.

use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Instant;

use etcd_operator_api::EtcdCluster;
use etcd_operator_etcd::client::{EtcdClient, Tls};
use etcd_operator_etcd::dial::Grpc;
use etcd_operator_pki::{Ca, Names, Usage};
use etcd_operator_plan::{HoldReason, Plan, RollOutTimers, Step};
use serde_json::json;

use super::*;
use crate::found::Kind;
use crate::observe::{observed as seen, read_etcd};
use crate::{ControllerArgs, LeaseTimes, Metrics, corrupt, leader};

const PATIENCE: Duration = Duration::from_secs(120);
const CALL: Duration = Duration::from_secs(10);
/// bbolt's databases grow by 16 MiB at a time.
const QUOTA: usize = 48 << 20;
/// Small beside the room that must be left: what is full then has more in use.
const VALUE: usize = 100 << 10;

/// Three members over loopback. They end with it.
struct Etcds {
    folder: tempfile::TempDir,
    bin: PathBuf,
    members: Vec<Child>,
    urls: Vec<String>,
    ca: Arc<Ca>,
    tls: Tls,
}

impl Drop for Etcds {
    fn drop(&mut self) {
        for member in &mut self.members {
            let _ = member.kill();
            let _ = member.wait();
        }
    }
}

/// The folder with an etcd of this version: `etcd`, `etcd-3.5`, `etcd-3.7`.
fn built(what: &str) -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/bed/go/build.sh");
    let built = Command::new(script).arg(what).stderr(Stdio::inherit()).output().unwrap();
    assert!(built.status.success(), "{what} was not built");
    PathBuf::from(String::from_utf8_lossy(&built.stdout).trim())
}

/// Ports that nobody listens on, below those that the kernel gives to outgoing connections.
fn ports(count: usize) -> Vec<u16> {
    let from = 9_000 + u16::try_from(std::process::id() % 100).unwrap() * 10;
    let mut held: Vec<TcpListener> = Vec::new();
    held.extend(
        (from..11_000)
            .filter_map(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok())
            .take(count),
    );
    held.iter().map(|listener| listener.local_addr().unwrap().port()).collect()
}

impl Etcds {
    fn start(what: &str) -> Self {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let (folder, now) = (tempfile::tempdir().unwrap(), clock::now_ms());
        let (cert, key) = Ca::generate("etcd-ca", now).unwrap();
        let ca = Ca::from_pem("etcd-ca", &cert, &key).unwrap();
        let key = rcgen::KeyPair::generate().unwrap();
        let csr =
            rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
        let names = Names { ips: &[IpAddr::V4(Ipv4Addr::LOCALHOST)], dns: &[] };
        let server = ca.sign(&csr, "server", Usage::Server, names, now).unwrap();
        let tls = ca.own_client("test", now).unwrap();
        let write =
            |name: &str, text: &[u8]| std::fs::write(folder.path().join(name), text).unwrap();
        write("ca.crt", cert.as_bytes());
        write("server.crt", server.as_bytes());
        write("server.key", key.serialize_pem().as_bytes());
        write("client.crt", &tls.cert);
        write("client.key", &tls.key);

        let ports = ports(6);
        let peer = |n: usize| format!("http://127.0.0.1:{}", ports[n + 3]);
        let urls: Vec<String> = (0..3).map(|n| format!("https://127.0.0.1:{}", ports[n])).collect();
        let cluster = (0..3).map(|n| format!("m{n}={}", peer(n))).collect::<Vec<_>>().join(",");
        let (bin, file) =
            (built(what), |name: &str| folder.path().join(name).display().to_string());
        let member = |n: usize| {
            let args = [
                ("name", format!("m{n}")),
                ("data-dir", file(&format!("data-{n}"))),
                ("listen-client-urls", urls[n].clone()),
                ("advertise-client-urls", urls[n].clone()),
                ("listen-peer-urls", peer(n)),
                ("initial-advertise-peer-urls", peer(n)),
                ("initial-cluster", cluster.clone()),
                ("quota-backend-bytes", QUOTA.to_string()),
                ("cert-file", file("server.crt")),
                ("key-file", file("server.key")),
                ("trusted-ca-file", file("ca.crt")),
            ];
            let log = std::fs::File::create(folder.path().join(format!("{n}.log"))).unwrap();
            let args = args.map(|(name, value)| format!("--{name}={value}"));
            Command::new(bin.join("etcd"))
                .args(args)
                .arg("--client-cert-auth")
                .stdout(Stdio::null())
                .stderr(log)
                .spawn()
                .unwrap()
        };
        let members = (0..3).map(member).collect();
        Self { members, urls, ca: Arc::new(ca), tls, bin: built("etcd"), folder }
    }

    fn etcdctl(&self, args: &[&str]) -> Result<String, String> {
        let file = |name: &str| self.folder.path().join(name);
        let mut command = Command::new(self.bin.join("etcdctl"));
        command.args(["--endpoints", &self.urls[0], "--command-timeout=10s"]).args(args);
        command
            .arg("--cacert")
            .arg(file("ca.crt"))
            .arg("--cert")
            .arg(file("client.crt"))
            .arg("--key")
            .arg(file("client.key"));
        let out = command.output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if out.status.success() { Ok(text(&out.stdout)) } else { Err(text(&out.stderr)) }
    }

    /// Writes until etcd takes no more; a key for each write, or one for all.
    async fn fill(&self, key: impl Fn(usize) -> String) {
        let client = EtcdClient::new(&self.urls[0], &self.tls).await.unwrap();
        let since = Instant::now();
        let mut n = 0;
        loop {
            assert!(since.elapsed() < PATIENCE, "it takes more than its quota");
            match client.put(&key(n), vec![b'x'; VALUE], CALL).await {
                Ok(()) => n += 1,
                Err(error) if error.to_string().contains("database space exceeded") => break,
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    }

    /// What a controller has in hand of such a cluster, after its pivot.
    fn view(&self) -> (View, Memory, ControllerArgs) {
        let cluster: EtcdCluster = serde_json::from_value(json!({
            "apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdCluster", "metadata": {"name": "c"},
            "spec": {"size": 3, "etcd": {"quotaBackendBytes": QUOTA}, "selfHosted": {"bootMemberClientEndpoint": "https://127.0.0.1:1"}},
            "status": {"endpoints": self.urls, "pivot": {"phase": "Complete", "bootMemberID": "000000000000000b", "bootRemoved": "2026-01-01T00:00:00Z"}},
        }))
        .unwrap();
        let view = View {
            now_ms: clock::now_ms(),
            status: cluster.status.clone().unwrap(),
            cluster,
            kind: Kind::Datastore,
            all_nodes: Vec::new(),
            nodes: Vec::new(),
            boot_node: None,
            repository: String::new(),
            members: Vec::new(),
            ca: Ok(self.ca.clone()),
            pod_security: None,
            etcd_client: None,
            etcd: Err(String::new()),
        };
        let mut memory = Memory::new(Arc::new(Grpc), 0);
        memory.ca = Some(("1".into(), self.ca.clone(), self.tls.clone()));
        let args = ControllerArgs {
            relay_port: None,
            namespace: "ns".into(),
            holder: "a".into(),
            api: etcd_operator_client::ClientOptions::default(),
            default_repository: String::new(),
            backup_locations: Vec::new(),
            lease: LeaseTimes::default(),
            learner_patience: PATIENCE,
            replace_after: PATIENCE,
            roll_out: RollOutTimers::default(),
            metrics: Metrics::default(),
            metrics_address: None,
            standalone: false,
            binary: None,
        };
        (view, memory, args)
    }
}

/// Passes, one step each, until no alarm is raised or a human is asked for.
async fn pass_by_pass(
    view: &mut View,
    memory: &mut Memory,
    args: &ControllerArgs,
) -> (Vec<Step>, Option<HoldReason>) {
    let since = Instant::now();
    let mut steps = Vec::new();
    loop {
        assert!(since.elapsed() < PATIENCE, "no end: {steps:?}");
        view.now_ms = clock::now_ms();
        view.etcd = read_etcd(view, memory, RollOutTimers::default().settle_ms).await;
        let now = seen(view, memory, args);
        if view.etcd.is_ok() && now.space.full.is_empty() {
            return (steps, None);
        }
        let done = match plan::plan(&now) {
            Plan::Do(step) => {
                let done = match &step {
                    Step::Compact => compact(view, memory).await,
                    Step::Defragment { member } => {
                        defragment(view, memory, MemberId(member.0)).await
                    }
                    Step::DisarmNoSpace { member } => {
                        disarm(view, memory, MemberId(member.0)).await
                    }
                    Step::MoveLeader { from, to } => {
                        leader::transfer(view, memory, MemberId(from.0), MemberId(to.0)).await
                    }
                    other => panic!("{other:?}"),
                };
                (done.unwrap() == Outcome::Done).then_some(step)
            }
            Plan::Hold { reason: HoldReason::EtcdUnreachable, .. } | Plan::Wait { .. } => None,
            Plan::Hold { reason, .. } => return (steps, Some(reason)),
            Plan::Done => panic!("the alarm is raised: {now:?}"),
        };
        steps.extend(done);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn is_each_defragmented_and_the_last_one_led(steps: &[Step]) -> bool {
    let kinds: Vec<&str> =
        steps.iter().map(Step::kind).filter(|kind| *kind != "DisarmNoSpace").collect();
    kinds == ["Compact", "Defragment", "Defragment", "MoveLeader", "Defragment"]
}

/// Three etcds that write gigabytes are enough for a disk.
static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

async fn comes_back(what: &str) {
    // Three etcds that are filled twice: a minute of a loaded machine each.
    if what != "etcd" && std::env::var("TEST_TIER").is_ok_and(|tier| tier == "test") {
        println!("{what}: not in this sample (make soak runs it)");
        return;
    }
    let _turn = ONE_AT_A_TIME.lock().await;
    let etcds = Etcds::start(what);
    let (mut view, mut memory, args) = etcds.view();

    // Old revisions of one key.
    etcds.fill(|_| "key".into()).await;
    let refused = etcds.etcdctl(&["lease", "grant", "60"]).unwrap_err();
    assert!(refused.contains("database space exceeded"), "{refused}");
    let (steps, held) = pass_by_pass(&mut view, &mut memory, &args).await;
    assert!(
        held.is_none() && is_each_defragmented_and_the_last_one_led(&steps),
        "{held:?} {steps:?}"
    );
    etcds.etcdctl(&["put", "another", "value"]).unwrap();

    // Each reads its database once before hashes are made of them.
    let reading = read_etcd(&view, &mut memory, RollOutTimers::default().settle_ms).await.unwrap();
    let mut cut_off = reading.clone();
    cut_off.members[0].0.client_urls = vec!["https://127.0.0.1:1".into()];
    let why = corrupt::read_next(&mut memory, &cut_off, 1 << 10).await.unwrap().unwrap_err();
    assert!(why.contains("failed to read its database"), "{why}");
    let mut have_read = Vec::new();
    for _ in 0..4 {
        have_read
            .extend(corrupt::read_next(&mut memory, &reading, 1 << 10).await.unwrap().unwrap());
    }
    assert_eq!(have_read, reading.members.iter().map(|(m, _)| m.id).collect::<Vec<_>>());

    // Current data: nothing is defragmented in vain, and deletes pass.
    for round in 0.. {
        (memory.defragmented, memory.disarmed) = Default::default();
        etcds.fill(|n| format!("many-{round}-{n}")).await;
        // What unused pages there were may have left room.
        let (steps, held) = pass_by_pass(&mut view, &mut memory, &args).await;
        if held.is_some() {
            assert_eq!((steps, held), (vec![Step::Compact], Some(HoldReason::DatabaseFull)));
            break;
        }
    }
    etcds.etcdctl(&["del", "--prefix", "many-"]).unwrap();
    // As a minute later.
    memory.compacted = None;
    let (steps, held) = pass_by_pass(&mut view, &mut memory, &args).await;
    assert!(
        held.is_none() && is_each_defragmented_and_the_last_one_led(&steps),
        "{held:?} {steps:?}"
    );
    etcds.etcdctl(&["put", "another", "value"]).unwrap();
}

#[tokio::test]
async fn etcd_3_5_takes_writes_again_after_it_was_full() {
    comes_back("etcd-3.5").await;
}

#[tokio::test]
async fn etcd_3_6_takes_writes_again_after_it_was_full() {
    comes_back("etcd").await;
}

#[tokio::test]
async fn etcd_3_7_takes_writes_again_after_it_was_full() {
    comes_back("etcd-3.7").await;
}
