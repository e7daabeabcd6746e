//! One pass over one EtcdMember: what the spec asks for is done on the node, what is seen there becomes the status. Each step stands for
//! itself: one that fails is reported and does not keep the others from being done.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_api::member::{
    ApiServerStatus, Csr, DataSize, EtcdMember, EtcdMemberStatus, KeeperStatus, PodStatus,
    PreflightStatus, ProofStatus, Role, Seat, SnapshotStatus,
};
use etcd_operator_api::relay::RelayStatus;
use etcd_operator_client::clock;
use etcd_operator_relay::status::Status;
use etcd_operator_types::url::strict_address;
use tokio::sync::Notify;

use crate::backups::Backups;
use crate::boot::{Boot, Place, find, snapshot};
use crate::disk;
use crate::drill::{self, Drills};
use crate::host::Agent;
use crate::jobs::Job;
use crate::manifest;
use crate::measure;
use crate::node::AgentArgs;
use crate::pki::{self, Servers};
use crate::preflight;
use crate::problem::{Problem, Reason};
use crate::proof;
use crate::relay;
use crate::restore::{self, Unpacking};
use crate::seat::{self, Asked};
use crate::sockets;
use crate::validate::validate;

/// How often a pass is made when nothing happens: files of the keeper change without an event.
const TICK: Duration = Duration::from_secs(1);
/// While clients are counted or boot is drained.
const FAST_TICK: Duration = Duration::from_millis(500);

/// How often API servers are looked for: all processes are looked at.
const API_SERVERS_EVERY: Duration = Duration::from_secs(10);

/// How long an API server may be away and still counts as one that is being started again.
const API_SERVER_RESTARTS_WITHIN: Duration = Duration::from_secs(600);

/// Whether a directory exists only for those that had it open or mounted before it was deleted.
fn is_deleted(directory: &Path) -> bool {
    std::fs::metadata(directory).is_ok_and(|found| found.nlink() == 0)
}

/// A keeper that was killed with its etcd still says that this runs: with a pod that has too little memory, again and again. Then the pod before is put back.
fn as_it_is(args: &AgentArgs, seat: Option<&Seat>, keeper: KeeperStatus) -> KeeperStatus {
    let tried = seat.filter(|seat| seat.roll_out.is_some() && keeper.phase == "Running");
    match tried.and_then(|seat| strict_address(&seat.order.client_url)) {
        Some(own) if find::is_none(&args.proc, own) => {
            KeeperStatus { phase: "Waiting".into(), reason: "EtcdExited".into(), ..keeper }
        }
        Some(_) | None => keeper,
    }
}

/// What is remembered about one EtcdMember between passes.
pub(crate) struct Memory {
    agent: Arc<Agent>,
    /// Wakes the next pass.
    pub(crate) changed: Arc<Notify>,
    /// The nonce seen last, and when (the node's clock, ms).
    echo: Option<(String, i64)>,
    boot: Boot,
    preflight: Job<PreflightStatus>,
    snapshot: Job<SnapshotStatus>,
    backups: Backups,
    unpacking: Unpacking,
    drills: Drills,
    reads_log: Job<bool>,
    /// Whose log which version was found to read: that stays so, whatever the log begins with later.
    log_is_read: Option<String>,
    api_servers: Option<ApiServersSeen>,
    relay: Option<RelayStatus>,
    direct_clients: Option<Vec<String>>,
}

struct ApiServersSeen {
    /// When they were looked for last.
    looked: clock::Instant,
    /// When one was there last.
    there: clock::Instant,
    lists: Vec<ApiServerStatus>,
}

impl Memory {
    pub(crate) fn new(agent: Arc<Agent>) -> Self {
        Self {
            agent,
            changed: Arc::new(Notify::new()),
            echo: None,
            boot: Boot::default(),
            preflight: Job::default(),
            snapshot: Job::default(),
            backups: Backups::default(),
            unpacking: Unpacking::default(),
            drills: Drills::default(),
            reads_log: Job::default(),
            log_is_read: None,
            api_servers: None,
            relay: None,
            direct_clients: None,
        }
    }

    /// How long to wait until the next pass.
    pub(crate) fn tick(&self, member: &EtcdMember) -> Duration {
        if !member.spec.count_clients.is_empty() || self.boot.busy() { FAST_TICK } else { TICK }
    }

    /// One pass. Never fails as a whole: what failed stands in the status.
    pub(crate) async fn pass(&mut self, member: &Arc<EtcdMember>) -> EtcdMemberStatus {
        let args = &self.agent.args;
        if let Some(path) = [&args.static_pod_path, &args.data_root, &args.operator_root]
            .into_iter()
            .find(|path| is_deleted(path))
        {
            tracing::error!(path = %path.display(), "the directory was deleted or re-created, and this container still mounts the old one; exiting so that the \
                 kubelet mounts the new one");
            std::process::exit(1);
        }
        let before = member.status.clone().unwrap_or_default();
        let clock_ms = self.echo(member, &before);
        if let Err(problem) = validate(member) {
            // What was reported before stays: an invalid spec makes nothing of it untrue.
            let mut status = EtcdMemberStatus { clock_ms, ..before };
            self.head(member, &mut status);
            explain(&mut status, &[problem]);
            return status;
        }

        let (agent, subject) = (Arc::clone(&self.agent), Arc::clone(member));
        let look = self
            .api_servers
            .as_ref()
            .is_none_or(|seen| clock::instant().duration_since(seen.looked) >= API_SERVERS_EVERY);
        let place = Place::new(&self.agent, &member.spec.cluster_name, &self.changed);
        let pki = place.pki().to_owned();
        let relay = relay::ask(&self.agent, self.relay.as_ref().or(before.relay.as_ref())).await;
        let asked = seat::ask(&self.agent, member).await;
        // Disks can stall for seconds: not on the threads that carry timers and connections.
        let mut seen = tokio::task::spawn_blocking(move || {
            on_disk(&agent, &subject, &pki, look, asked.as_ref(), relay)
        })
        .await
        .unwrap_or_else(|error| {
            let problem = Problem::new(
                Reason::NodeFiles,
                format!("the reconcile was interrupted: {error}; see the agent's log"),
            );
            Seen { problems: vec![problem], ..Seen::default() }
        });

        let mut status = EtcdMemberStatus {
            clock_ms,
            csr: seen.csr,
            certificates_end: seen.certificates_end,
            file_system: seen.file_system,
            keeper: seen.keeper,
            pod: seen.pod,
            proof: seen.proof,
            data: seen.data,
            duplicate_manifest: seen.duplicate_manifest.unwrap_or_default(),
            leftover_gib: seen.leftover_gib.unwrap_or(before.leftover_gib),
            ..EtcdMemberStatus::default()
        };
        self.head(member, &mut status);
        if let Some(spec) = &member.spec.boot {
            status.boot = Some(self.boot.pass(&place, spec));
        }
        status.address_gone =
            seat::address(member).is_some_and(|ip| !self.agent.host.has_address(ip));
        status.api_servers = self.api_servers(seen.api_servers, &before);
        self.relay = seen.relay;
        if look {
            self.direct_clients = seen.direct_clients;
        }
        (status.relay, status.direct_clients) = (self.relay.clone(), self.direct_clients.clone());
        self.count(member, &mut status, &mut seen.problems);
        self.preflight(member, &before, &mut status);
        self.snapshot(member, &place, &mut status, &mut seen.problems);
        status.restore = match seen.restore {
            Some(restore::Seen::Report(report)) => Some(report),
            Some(restore::Seen::Packed) => self.unpacking.pass(&self.agent, member, &self.changed),
            None => {
                self.unpacking.forget();
                None
            }
        };
        status.drill = self.drills.pass(&self.agent, member, seen.drill, &self.changed);
        status.backups = self.backups.pass(&self.agent, member, &before.backups, &self.changed);
        self.reads_log(member, &mut status, &mut seen.problems);
        explain(&mut status, &seen.problems);
        status
    }

    fn head(&self, member: &EtcdMember, status: &mut EtcdMemberStatus) {
        status.observed_nonce.clone_from(&member.spec.nonce);
        status.observed_generation = member.metadata.generation;
        status.agent_version = env!("CARGO_PKG_VERSION").to_owned();
        status.offers = self.agent.binary.known().map(str::to_owned);
    }

    /// The node's clock when this nonce was seen first; it must not change at rest.
    fn echo(&mut self, member: &EtcdMember, before: &EtcdMemberStatus) -> i64 {
        let nonce = &member.spec.nonce;
        match &self.echo {
            Some((seen, time)) if seen == nonce => *time,
            // A restarted agent keeps what its predecessor said: no new nonce, no news.
            None if before.observed_nonce == *nonce && before.clock_ms != 0 => {
                self.echo = Some((nonce.clone(), before.clock_ms));
                before.clock_ms
            }
            _ => {
                let now = i64::try_from(clock::now_ms()).unwrap_or(i64::MAX);
                self.echo = Some((nonce.clone(), now));
                now
            }
        }
    }

    /// The API servers of this node. One that is being started again is not none: what was seen last counts for a while.
    fn api_servers(
        &mut self,
        found: Option<Vec<ApiServerStatus>>,
        before: &EtcdMemberStatus,
    ) -> Vec<ApiServerStatus> {
        let now = clock::instant();
        let last = self.api_servers.get_or_insert_with(|| ApiServersSeen {
            looked: now,
            there: now,
            lists: before.api_servers.clone(),
        });
        if let Some(found) = found {
            last.looked = now;
            if !found.is_empty() || now.duration_since(last.there) >= API_SERVER_RESTARTS_WITHIN {
                (last.there, last.lists) = (now, found);
            }
        }
        last.lists.clone()
    }

    fn count(
        &self,
        member: &EtcdMember,
        status: &mut EtcdMemberStatus,
        problems: &mut Vec<Problem>,
    ) {
        if member.spec.count_clients.is_empty() && member.spec.count_own.is_empty() {
            return;
        }
        match sockets::read(&self.agent.args) {
            Ok(all) => {
                status.clients = sockets::clients(&all, &addresses(&member.spec.count_clients));
                let inodes = sockets::own_inodes(&self.agent.args.proc);
                status.own = sockets::own(
                    &all,
                    &addresses(&member.spec.count_own),
                    self.agent.args.controller_uid,
                    &inodes,
                );
            }
            Err(problem) => problems.push(problem),
        }
    }

    /// Whether the etcd that was proven reads the log of this node's own member. Looked at again when that begins with another snapshot.
    fn reads_log(
        &mut self,
        member: &EtcdMember,
        status: &mut EtcdMemberStatus,
        problems: &mut Vec<Problem>,
    ) {
        let (Some(seat), Some(proof)) = (&member.spec.seat, &mut status.proof) else { return };
        if proof.version.is_empty() {
            return;
        }
        let data_dir =
            self.agent.args.paths(&member.spec.cluster_name).member(&seat.order.member_name);
        let whose = format!("{} {}", seat.order.member_name, proof.version);
        if self.log_is_read.as_ref() == Some(&whose) {
            proof.reads_log = Some(true);
            return;
        }
        let id = format!("{whose} {}", proof::newest_snapshot(&data_dir));
        self.reads_log.want(&self.agent, &id, &self.changed, || {
            proof::reads_log(proof.version.clone(), data_dir)
        });
        match self.reads_log.outcome(&id) {
            Some(Ok(reads)) => {
                proof.reads_log = Some(reads);
                self.log_is_read = reads.then_some(whose);
            }
            Some(Err(why)) => problems.push(Problem::new(Reason::NodeFiles, why)),
            None => {}
        }
    }

    /// A snapshot of this node's own member.
    fn snapshot(
        &self,
        member: &EtcdMember,
        place: &Place,
        status: &mut EtcdMemberStatus,
        problems: &mut Vec<Problem>,
    ) {
        let Some(seat) = member.spec.seat.as_ref().filter(|_| member.spec.role == Role::Member)
        else {
            return;
        };
        let Some(id) = &seat.snapshot else { return };
        let paths = self.agent.args.paths(&member.spec.cluster_name);
        let take = || {
            snapshot::take(
                place.clone(),
                paths.pki(),
                format!("{}{id}", snapshot::OF_MEMBERS),
                id.clone(),
                seat.order.client_url.clone(),
            )
        };
        self.snapshot.want(&self.agent, id, &self.changed, take);
        match self.snapshot.outcome(id) {
            Some(Ok(taken)) => status.snapshot = Some(taken),
            Some(Err(why)) => problems.push(Problem::new(Reason::NodeFiles, why)),
            None => {}
        }
    }

    fn preflight(
        &self,
        member: &EtcdMember,
        before: &EtcdMemberStatus,
        status: &mut EtcdMemberStatus,
    ) {
        let Some(spec) = &member.spec.preflight else { return };
        // Answered by an earlier agent: once per ID.
        if let Some(done) = before.preflight.as_ref().filter(|done| done.id == spec.id) {
            status.preflight = Some(done.clone());
            return;
        }
        let (agent, wanted) = (Arc::clone(&self.agent), spec.clone());
        let place = Place::new(&self.agent, &member.spec.cluster_name, &self.changed);
        let boot = member.spec.boot.clone().map(|boot| (place, boot));
        let had_keeper = self.agent.args.paths(&member.spec.cluster_name).order().exists();
        self.preflight.want(&self.agent, &spec.id, &self.changed, || async move {
            Ok(preflight::run(agent, wanted, boot, had_keeper).await)
        });
        status.preflight = self.preflight.outcome(&spec.id).and_then(Result::ok);
    }
}

/// What the steps on the disk came to.
#[derive(Default)]
struct Seen {
    csr: Option<Csr>,
    certificates_end: Option<i64>,
    file_system: Option<String>,
    keeper: Option<KeeperStatus>,
    pod: Option<PodStatus>,
    proof: Option<ProofStatus>,
    data: Option<DataSize>,
    duplicate_manifest: Option<String>,
    /// `None` = not measured.
    leftover_gib: Option<i64>,
    restore: Option<restore::Seen>,
    drill: Option<drill::Seen>,
    /// `None` = not looked for.
    api_servers: Option<Vec<ApiServerStatus>>,
    relay: Option<RelayStatus>,
    direct_clients: Option<Vec<String>>,
    problems: Vec<Problem>,
}

fn on_disk(
    agent: &Agent,
    member: &EtcdMember,
    boot_pki: &std::path::Path,
    look: bool,
    asked: Option<&Asked>,
    relay: Option<Status>,
) -> Seen {
    let args = &agent.args;
    // Read here for the first time, for the status.
    agent.binary.own();
    let spec = &member.spec;
    let paths = args.paths(&spec.cluster_name);
    let mut seen = Seen::default();
    if look && spec.role != Role::Boot {
        let lists = find::api_servers(&args.proc)
            .into_iter()
            .map(|etcd_servers| ApiServerStatus { etcd_servers });
        // In an order of their own: at rest the same as before.
        seen.api_servers =
            Some(lists.collect::<std::collections::BTreeSet<_>>().into_iter().collect());
    }
    seen.direct_clients = look.then(|| relay::direct_clients(args, member)).flatten();
    let (pki, servers) = match spec.role {
        Role::Boot => (boot_pki.to_owned(), Servers::No),
        Role::Candidate | Role::Member => (paths.pki(), Servers::Yes),
    };
    // Keys.
    match pki::requests(&pki, &spec.node_name, servers) {
        Ok(csr) => seen.csr = Some(csr),
        Err(problem) => seen.problems.push(problem),
    }
    // Certificates.
    let certified = match &spec.certificates {
        Some(certificates) => {
            match pki::install(
                &pki,
                certificates,
                spec.role != Role::Boot && seat::has_member(args, &spec.cluster_name),
            ) {
                Ok(()) => true,
                Err(problem) => {
                    seen.problems.push(problem);
                    false
                }
            }
        }
        None => false,
    };
    seen.certificates_end = pki::end(&pki);
    match spec.role {
        // What runs for boot on this node is none of ours.
        Role::Boot => return seen,
        Role::Candidate => {
            if let Some(seat) = &spec.seat
                && let Err(problem) = seat::give_back(args, member, seat)
            {
                seen.problems.push(problem);
            }
        }
        Role::Member => match disk::prepare(&paths) {
            Ok(file_system) => {
                seen.file_system = Some(file_system);
                if let Some(seat) = spec.seat.as_ref().filter(|_| certified)
                    && let Err(problem) = seat::apply(args, &agent.binary, member, seat, asked)
                {
                    seen.problems.push(problem);
                }
            }
            Err(problem) => seen.problems.push(problem),
        },
    }
    seen.relay = relay::reconcile(agent, member, certified, relay);
    if look {
        let current = spec
            .seat
            .as_ref()
            .filter(|_| spec.role == Role::Member)
            .map(|seat| paths.member(&seat.order.member_name));
        seen.leftover_gib = measure::leftover_gib(&paths.data, current.as_deref());
    }
    if let Some(seat) = spec.seat.as_ref().filter(|s| s.measure_data) {
        let name = &seat.order.member_name;
        seen.data = measure::data(&paths.member(name), name);
    }
    let mut problems = Vec::new();
    seen.keeper = noted(seat::keeper_status(&paths), &mut problems)
        .map(|keeper| as_it_is(args, spec.seat.as_ref(), keeper));
    seen.pod = noted(seat::pod_status(args, &spec.cluster_name, asked), &mut problems);
    let prove = spec.seat.as_ref().and_then(|seat| seat.prove.as_deref());
    seen.proof = noted(proof::status(args, &spec.cluster_name, prove), &mut problems);
    seen.restore = noted(restore::look(args, member), &mut problems);
    seen.drill = noted(drill::look(args, member), &mut problems);
    seen.problems.append(&mut problems);
    if spec.role == Role::Member {
        // Not among the problems, which would keep this member from being healed.
        seen.duplicate_manifest = manifest::check_no_copy(args, &spec.cluster_name)
            .err()
            .map(|problem| problem.to_string());
    }
    seen
}

fn noted<T>(read: Result<Option<T>, Problem>, problems: &mut Vec<Problem>) -> Option<T> {
    read.unwrap_or_else(|problem| {
        problems.push(problem);
        None
    })
}

/// Validated before.
fn addresses(list: &[String]) -> Vec<SocketAddr> {
    list.iter().filter_map(|address| address.parse().ok()).collect()
}

/// One word, the first step's; all messages.
fn explain(status: &mut EtcdMemberStatus, problems: &[Problem]) {
    status.problem =
        problems.first().map(|problem| problem.reason.word().to_owned()).unwrap_or_default();
    status.problem_message =
        problems.iter().map(|problem| problem.message.as_str()).collect::<Vec<_>>().join("; ");
}

#[cfg(test)]
mod tests;
