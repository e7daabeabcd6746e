//! The blocking steps of a reconcile, which read and write the node's files.

use std::path::{Path, PathBuf};

use etcd_operator_api::member::{
    ApiServerStatus, EtcdMember, EtcdMemberStatus, KubeadmStatus, Role,
};
use etcd_operator_relay::status::Status;

use super::api_servers;
use crate::agent::Agent;
use crate::args::AgentArgs;
use crate::kubeadm::{self, Node};
use crate::member::certificates::{self, CaChange};
use crate::member::keys::{self, KeySet};
use crate::member::seat::{self, QuorumCheck};
use crate::member::{data_size, disk, image_check, keeper_status, manifest};
use crate::problem::Problem;
use crate::relay;
use crate::spec::active_seat;
use crate::tasks::{drill, restore};

/// Whether a reconcile includes the expensive observations: API servers, direct clients and
/// leftover data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scan {
    Full,
    Quick,
}

/// The results of the blocking steps.
#[derive(Default)]
pub(super) struct Outcome {
    /// The fields of the status that these steps determine.
    pub(super) status: EtcdMemberStatus,
    pub(super) problems: Vec<Problem>,
    /// `None` if it was not measured.
    pub(super) leftover_gib: Option<i64>,
    /// `None` if there was no scan.
    pub(super) api_servers: Option<Vec<ApiServerStatus>>,
    pub(super) restore: Option<restore::Progress>,
    pub(super) drill: Option<drill::Progress>,
}

/// Whether the spec's certificates are on disk. No pod is written before that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Certificates {
    Installed,
    Missing,
}

/// Applies the spec to the node's files, and reads their state.
pub(super) fn sync(
    agent: &Agent,
    member: &EtcdMember,
    boot_pki: PathBuf,
    scan: Scan,
    quorum: Option<&QuorumCheck>,
    relay_status: Option<Status>,
    last_kubeadm: Option<KubeadmStatus>,
) -> Outcome {
    let (args, spec) = (&agent.args, &member.spec);
    // The first call blocks, so it is made here. The status then uses the cached hash.
    agent.hashes.own();
    let mut outcome = Outcome::default();
    if scan == Scan::Full {
        outcome.api_servers = (spec.role != Role::Boot).then(|| api_servers::scan(&args.proc));
        outcome.status.direct_clients = relay::direct_clients(args, member);
    }
    if spec.role == Role::Boot {
        // The operator does not manage boot etcd's files, and needs only a client certificate.
        outcome.sync_pki(args, member, &boot_pki, KeySet::ClientOnly);
        return outcome;
    }
    match &spec.kubeadm {
        Some(kubeadm) => outcome.sync_kubeadm(
            agent,
            member,
            &Node::new(agent, member, kubeadm, last_kubeadm),
            quorum,
            relay_status,
        ),
        None => outcome.sync_own(agent, member, quorum, relay_status),
    }
    if scan == Scan::Full {
        let paths = args.paths(&spec.cluster_name);
        let current = active_seat(member).map(|seat| paths.member_files(&seat.order.member_name));
        outcome.leftover_gib = data_size::leftover_gib(&paths.data, current.as_deref());
    }
    outcome.observe_member(args, member, quorum);
    outcome.restore = outcome.record(restore::sync(args, member)).flatten();
    outcome.drill = outcome.record(drill::sync(args, member)).flatten();
    // A duplicate is not among the problems, which would block the healing of this member.
    let copies = [
        (spec.role == Role::Member).then(|| manifest::check_no_copy(args, &spec.cluster_name)),
        spec.kubeadm.as_ref().map(|_| kubeadm::check_no_copy(args)),
    ];
    let copies = copies.into_iter().filter_map(|checked| Some(checked?.err()?.to_string()));
    outcome.status.duplicate_manifest = copies.collect::<Vec<_>>().join("; ");
    outcome
}

impl Outcome {
    /// Returns the value of a step, or records its problem.
    fn record<T>(&mut self, result: Result<T, Problem>) -> Option<T> {
        result.map_err(|problem| self.problems.push(problem)).ok()
    }

    fn sync_own(
        &mut self,
        agent: &Agent,
        member: &EtcdMember,
        quorum: Option<&QuorumCheck>,
        relay_status: Option<Status>,
    ) {
        let pki = agent.args.paths(&member.spec.cluster_name).pki();
        let certificates = self.sync_pki(&agent.args, member, &pki, KeySet::Member);
        let applied = self.apply_seat(agent, member, certificates, quorum);
        self.record(applied);
        let relay = member.spec.relay.as_ref().filter(|_| certificates == Certificates::Installed);
        self.status.relay = relay::reconcile(agent, member, relay, None, relay_status);
    }

    fn sync_kubeadm(
        &mut self,
        agent: &Agent,
        member: &EtcdMember,
        node: &Node<'_>,
        quorum: Option<&QuorumCheck>,
        relay_status: Option<Status>,
    ) {
        self.record(node.apply(quorum));
        self.record(node.rehearse());
        let relay = member.spec.relay.as_ref().filter(|_| node.for_relay().is_some());
        self.status.relay = relay::reconcile(agent, member, relay, node.for_relay(), relay_status);
        self.status.kubeadm = Some(node.status());
        let pki = agent.args.paths(&member.spec.cluster_name).pki();
        self.status.certificates_expire_at = certificates::first_expiry(&pki);
    }

    fn sync_pki(
        &mut self,
        args: &AgentArgs,
        member: &EtcdMember,
        pki: &Path,
        keys: KeySet,
    ) -> Certificates {
        let spec = &member.spec;
        self.status.csr = self.record(keys::requests(pki, &spec.node_name, keys));
        let installed = spec.certificates.as_ref().and_then(|certificates| {
            let may_run = spec.role != Role::Boot && seat::has_member(args, &spec.cluster_name);
            let ca_change = if may_run { CaChange::Refused } else { CaChange::Allowed };
            self.record(certificates::install(pki, certificates, ca_change))
        });
        self.status.certificates_expire_at = certificates::first_expiry(pki);
        installed.map_or(Certificates::Missing, |()| Certificates::Installed)
    }

    fn apply_seat(
        &mut self,
        agent: &Agent,
        member: &EtcdMember,
        certificates: Certificates,
        quorum: Option<&QuorumCheck>,
    ) -> Result<(), Problem> {
        let (args, spec) = (&agent.args, &member.spec);
        if spec.role == Role::Candidate {
            return spec.seat.as_ref().map_or(Ok(()), |seat| seat::release(args, member, seat));
        }
        disk::avoid_kubeadm(args, &args.paths(&spec.cluster_name))?;
        self.status.file_system = Some(disk::prepare(&args.paths(&spec.cluster_name))?);
        match spec.seat.as_ref().filter(|_| certificates == Certificates::Installed) {
            Some(seat) => seat::apply(args, &agent.hashes, member, seat, quorum),
            None => Ok(()),
        }
    }

    fn observe_member(
        &mut self,
        args: &AgentArgs,
        member: &EtcdMember,
        quorum: Option<&QuorumCheck>,
    ) {
        let (cluster, seat) = (&member.spec.cluster_name, member.spec.seat.as_ref());
        let paths = args.paths(cluster);
        if let Some(seat) = seat.filter(|seat| seat.measure_data) {
            let name = &seat.order.member_name;
            self.status.data = data_size::measure(&paths.member(name), name);
        }
        let keeper = self.record(keeper_status::read(&paths)).flatten();
        self.status.keeper =
            keeper.map(|keeper| keeper_status::detect_killed_etcd(args, seat, keeper));
        self.status.pod = self.record(seat::pod_status(args, cluster, quorum)).flatten();
        let image = seat.and_then(|seat| seat.check_image.as_deref());
        self.status.image_check = self.record(image_check::status(args, cluster, image)).flatten();
    }
}
