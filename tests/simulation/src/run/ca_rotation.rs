//! An administrator who replaces the CA, and the checks that must hold meanwhile.
//!
//! The simulated network has no TLS. Instead, each certificate on a disk must at all times be
//! accepted by every process that could be shown it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use etcd_operator_client::clock;
use etcd_operator_model::{Ms, nodes};
use etcd_operator_pki::{self as pki, Ca, Names, Usage};
use etcd_operator_tls::{self as tls, ca_ids};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::Simulation;
use crate::case::{Administrator, After, Fault, Who};
use crate::host::DIALLED;
use crate::{CLUSTER, NAMESPACE, lock};

/// The node that [`Administrator::WithNodeOff`] switches off, and for how long.
const OFF_NODE: usize = 2;
const OFF_FOR: Duration = Duration::from_secs(90);
/// Three periodic reconciles, in which an edit that came too early could do harm.
const PATIENCE_MS: Ms = 30_000;

/// A CA's certificate and key in PEM format.
#[derive(Clone)]
struct Pair {
    certificate: String,
    key: String,
}

/// Which of the two CAs an entry of the Secret has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Which {
    Old,
    New,
    Both,
}

pub(super) struct CaRotation {
    administrator: Administrator,
    old: Pair,
    new: Pair,
    /// `tls.crt` and `tls.key`.
    secret: (Which, Which),
    edited_at: Ms,
    pub(super) edits: Vec<Instant>,
    /// Whether the administrator's one deviation from the documented order has happened.
    has_deviated: bool,
    /// The step in which the power is yet to be cut.
    step_to_cut: Option<&'static str>,
    api_servers: BTreeMap<usize, ApiServer>,
    /// For each key that was ever certified, the CA that has signed it.
    signers: BTreeMap<String, String>,
    /// The certificates that have been checked against their keys and recorded.
    seen: BTreeMap<(String, String), String>,
    is_done: bool,
}

struct ApiServer {
    /// Its directory in `/proc`.
    dir: PathBuf,
    /// The node's `on_since` when it started.
    powered_at: Option<Ms>,
    loaded: Vec<String>,
    restarts: usize,
}

fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_default()
}

impl Simulation<'_> {
    fn ca_secret(&self) -> (String, Value) {
        let name =
            if self.case.standalone { format!("{CLUSTER}-etcd-ca") } else { "etcd-ca".to_owned() };
        let secret = self.store.get("secrets", NAMESPACE, &name).expect("the CA's Secret");
        (name, secret)
    }

    /// Gives the API servers the files that `boot` issues, and makes the first edit.
    pub(super) fn begin_ca_rotation(&mut self, administrator: Administrator) {
        let (_, secret) = self.ca_secret();
        let entry = |name: &str| {
            let bytes = STANDARD.decode(secret["data"][name].as_str().expect("an entry"));
            String::from_utf8(bytes.expect("base64")).expect("PEM")
        };
        let old = Pair { certificate: entry("tls.crt"), key: entry("tls.key") };
        let (certificate, key) = Ca::generate("etcd-ca", clock::now()).expect("a CA");
        let step_to_cut = match administrator {
            Administrator::WithPowerCutIn(step) => Some(step),
            _ => None,
        };
        let mut rotation = CaRotation {
            administrator,
            api_servers: self.give_api_servers_files(&old),
            old,
            new: Pair { certificate, key },
            secret: (Which::Old, Which::Old),
            edited_at: 0,
            edits: Vec::new(),
            has_deviated: false,
            step_to_cut,
            signers: BTreeMap::new(),
            seen: BTreeMap::new(),
            is_done: false,
        };
        let key = if administrator == Administrator::KeyAtOnce { Which::New } else { Which::Old };
        self.edit_secret(&mut rotation, (Which::Both, key));
        self.ca_rotation = Some(rotation);
    }

    fn give_api_servers_files(&self, old: &Pair) -> BTreeMap<usize, ApiServer> {
        let ca = Ca::from_pem("the old CA", &old.certificate, &old.key).expect("a CA");
        let issued = ca.issue(pki::API_SERVER, Usage::ApiServer, Names::default(), clock::now());
        let (certificate, key) = issued.expect("a certificate");
        let of_node = |node: usize| {
            let args = self.disks.agent_args(node);
            let mut processes = fs::read_dir(&args.proc).ok()?.flatten().map(|entry| entry.path());
            let dir = processes.find(|dir| read(&dir.join("cmdline")).starts_with("kube-api"))?;
            let pki = args.paths(CLUSTER).api_server_pki();
            fs::create_dir_all(&pki).expect("a directory");
            for (name, pem) in
                [("ca.crt", &old.certificate), ("client.crt", &certificate), ("client.key", &key)]
            {
                fs::write(pki.join(name), pem).expect("a file");
            }
            let on_node = args.node_paths(CLUSTER).api_server_pki();
            let flags = format!(
                "--etcd-cafile={0}/ca.crt\0--etcd-certfile={0}/client.crt\0",
                on_node.display()
            );
            fs::write(dir.join("cmdline"), read(&dir.join("cmdline")) + &flags).expect("a file");
            let mut server = ApiServer { dir, powered_at: None, loaded: Vec::new(), restarts: 0 };
            self.start_api_server(node, &mut server);
            Some((node, server))
        };
        (0..self.case.setup.nodes).filter_map(of_node).collect()
    }

    fn start_api_server(&self, node: usize, server: &mut ApiServer) {
        let world = lock(&self.world);
        let stat =
            format!("1 (kube-apiserver) S{} {}{}", " 0".repeat(18), world.now, " 0".repeat(30));
        fs::write(server.dir.join("stat"), stat).expect("a file");
        let pki = self.disks.agent_args(node).paths(CLUSTER).api_server_pki();
        server.loaded = ca_ids(read(&pki.join("ca.crt")).as_bytes());
        server.powered_at = world.nodes[node].on_since;
    }

    fn edit_secret(&self, rotation: &mut CaRotation, wanted: (Which, Which)) {
        let pem = |which: Which, part: fn(&Pair) -> &str| {
            STANDARD.encode(match which {
                Which::Old => part(&rotation.old).to_owned(),
                Which::New => part(&rotation.new).to_owned(),
                Which::Both => [part(&rotation.old), part(&rotation.new)].concat(),
            })
        };
        let (name, mut secret) = self.ca_secret();
        secret["data"] = json!({
            "tls.crt": pem(wanted.0, |pair| &pair.certificate),
            "tls.key": pem(wanted.1, |pair| &pair.key),
        });
        self.store.put("secrets", NAMESPACE, &name, secret);
        (rotation.secret, rotation.edited_at) = (wanted, lock(&self.world).now);
        rotation.edits.push(Instant::now());
    }

    pub(super) fn is_ca_rotation_over(&self) -> bool {
        self.ca_rotation.as_ref().is_none_or(|rotation| rotation.is_done)
    }

    pub(super) fn tick_ca_rotation(&mut self) {
        let Some(mut rotation) = self.ca_rotation.take() else { return };
        let cluster = self.cluster();
        let conditions = cluster["status"]["conditions"].as_array().into_iter().flatten();
        let condition = conditions.into_iter().find(|condition| condition["type"] == "CaCurrent");
        let condition = condition.cloned().unwrap_or_default();
        for (node, server) in &mut rotation.api_servers {
            let on_since = lock(&self.world).nodes[*node].on_since;
            if on_since.is_some() && on_since != server.powered_at {
                self.start_api_server(*node, server);
            }
        }
        if rotation.administrator == Administrator::WithNodeOff {
            self.report_readiness(OFF_NODE);
        }
        self.check_trust(&mut rotation, condition["status"] == "True");
        let text = |field: &str| condition[field].as_str().unwrap_or_default().to_owned();
        if rotation.step_to_cut.take_if(|step| *step == text("reason")).is_some() {
            self.cut_power_of_all(Instant::now());
        } else {
            self.administer(&mut rotation, &text("reason"), &text("message"));
        }
        self.ca_rotation = Some(rotation);
    }

    /// Does what the condition says, apart from one deviation.
    fn administer(&mut self, rotation: &mut CaRotation, reason: &str, message: &str) {
        use Administrator::{AllAtOnce, Undoing, WithNodeOff};
        use Which::{Both, New, Old};
        let is_patient = lock(&self.world).now >= rotation.edited_at + PATIENCE_MS;
        let deviation = (!rotation.has_deviated).then_some(rotation.administrator);
        let is_undoing = rotation.administrator == Undoing && rotation.has_deviated;
        let (wanted, deviates) = match (reason, rotation.secret, deviation) {
            ("CaNotLoaded", _, Some(AllAtOnce)) => ((New, New), true),
            ("OldCaInSecret", _, Some(Undoing)) => ((Both, Old), true),
            ("CaKeyNotReplaced", _, Some(WithNodeOff)) => {
                self.switch_off(OFF_NODE);
                ((New, New), true)
            }
            ("CaKeyNotReplaced", (Both, Old), _) if is_undoing => ((Old, Old), false),
            ("CaKeyNotReplaced", (Both, Old), _) => ((Both, New), false),
            ("OldCaInSecret", (Both, New), _) => ((New, New), false),
            ("CaSecretUnusable", (_, New), _) => {
                assert!(self.may_lock_controller_out(), "{message}: {:?}", self.case);
                ((Both, Old), false)
            }
            ("ApiServerRestartNeeded", ..) if is_patient => {
                let is_named = |node: usize| message.contains(&nodes::name(node));
                for (node, server) in &mut rotation.api_servers {
                    if is_named(*node) && server.restarts == 0 {
                        server.restarts += 1;
                        self.start_api_server(*node, server);
                    }
                }
                return;
            }
            _ => return,
        };
        rotation.has_deviated |= deviates;
        self.edit_secret(rotation, wanted);
    }

    /// Whether a controller may start while the Secret has a key that the members do not trust yet.
    fn may_lock_controller_out(&self) -> bool {
        match self.case.after {
            After::CaRotation(Administrator::KeyAtOnce) => true,
            After::CaRotation(Administrator::AllAtOnce) => self.case.fault != Fault::Nothing,
            _ => false,
        }
    }

    fn switch_off(&mut self, node: usize) {
        {
            let mut world = lock(&self.world);
            world.trace.faults += 1;
            nodes::power_cut(&mut world, node);
        }
        self.end(Who::Agent(node));
        self.power_on_at = Some(Instant::now() + OFF_FOR);
        self.dead.push((Who::Agent(node), Instant::now() + OFF_FOR));
    }

    fn report_readiness(&self, node: usize) {
        let name = nodes::name(node);
        let is_on = lock(&self.world).nodes[node].on_since.is_some();
        let wanted = json!([{"type": "Ready", "status": if is_on { "True" } else { "Unknown" }}]);
        let mut object = self.store.get("nodes", "", &name).unwrap_or_default();
        if object["status"]["conditions"] != wanted {
            object["status"]["conditions"] = wanted;
            self.store.put("nodes", "", &name, object);
        }
    }

    fn check_trust(&self, rotation: &mut CaRotation, is_said_done: bool) {
        let case = self.case;
        let mut issuers = BTreeSet::new();
        let mut of_members = Vec::new();
        for node in 0..case.setup.nodes {
            let paths = self.disks.agent_args(node).paths(CLUSTER);
            let pairs = ["peer", "server", "client"].map(|kind| paths.pki().join(kind));
            for pair in pairs.into_iter().chain([paths.api_server_pki().join("client")]) {
                issuers.extend(rotation.issuer(&pair));
            }
            // After a power cut, each process loads the file.
            of_members.push(ca_ids(read(&paths.pki().join("ca.crt")).as_bytes()));
            of_members.extend(self.disks.loaded_cas(node));
        }
        let api_servers = rotation.api_servers.values().map(|server| &server.loaded);
        for trusted in of_members.iter().chain(api_servers) {
            let accepts_all = issuers.iter().all(|ca| trusted.contains(ca));
            assert!(accepts_all, "{trusted:?} refuses one of {issuers:?}: {case:?}");
        }
        let dialled = self.disks.root().join(DIALLED);
        if !self.may_lock_controller_out()
            && let Ok(certificate) = fs::read_to_string(&dialled)
        {
            fs::remove_file(dialled).expect("a file");
            let issuer = rotation.signer_of(&certificate);
            let is_accepted = of_members.iter().all(|trusted| trusted.contains(&issuer));
            assert!(is_accepted, "a member refuses a client of {issuer}: {case:?}");
        }
        // Until the last edit, True can only be from before the first.
        let last = match case.after {
            After::CaRotation(Administrator::Undoing) => (Which::Old, &rotation.old),
            _ => (Which::New, &rotation.new),
        };
        rotation.is_done = is_said_done && rotation.secret == (last.0, last.0);
        if rotation.is_done {
            let wanted = ca_ids(last.1.certificate.as_bytes());
            let is_true = of_members.iter().all(|trusted| *trusted == wanted);
            assert!(is_true, "done, but the nodes trust {of_members:?}: {case:?}");
            assert_eq!(rotation.step_to_cut, None, "the power was never cut: {case:?}");
        }
    }
}

impl CaRotation {
    /// The CA that has signed the certificate of a pair of files. The certificate must fit its key,
    /// and no other CA may ever have signed that key.
    fn issuer(&mut self, pair: &Path) -> Option<String> {
        let [certificate, key] = ["crt", "key"].map(|kind| read(&pair.with_extension(kind)));
        if certificate.is_empty() {
            return None;
        }
        let files = (certificate, key);
        if let Some(issuer) = self.seen.get(&files) {
            return Some(issuer.clone());
        }
        let fits = tls::identity(files.0.as_bytes(), files.1.as_bytes());
        assert!(fits.is_ok(), "{}: {fits:?}", pair.display());
        let issuer = self.signer_of(&files.0);
        let first = self.signers.entry(files.1.clone()).or_insert_with(|| issuer.clone());
        assert_eq!(*first, issuer, "two CAs have signed the key of {}", pair.display());
        self.seen.insert(files, issuer.clone());
        Some(issuer)
    }

    fn signer_of(&self, certificate: &str) -> String {
        let both = [self.old.certificate.as_str(), &self.new.certificate].concat();
        tls::issuer_ids(certificate.as_bytes(), both.as_bytes()).remove(0)
    }
}
