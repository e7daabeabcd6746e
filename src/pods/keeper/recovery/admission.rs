//! Reads a recovery request, and decides whether it may be carried out.

use std::time::{Duration, Instant};

use etcd_operator_etcd::client::Members;
use etcd_operator_etcd::wal::DataDir;
use etcd_operator_node::binary::boot_id;
use etcd_operator_node::contract::{FORMAT, Order, Recovery, RecoveryStep, Source};
use etcd_operator_node::recover::{known_lineage, retired};
use etcd_operator_node::{disk, files, identity};
use etcd_operator_types::MemberId;

use super::progress;
use crate::clock::{instant, now};
use crate::keeper::Keeper;
use crate::start::facts::Observation;
use crate::start::table::{IdentityFact, PeersFact};

/// How old a request may be when its recovery starts.
const MAX_REQUEST_AGE: Duration = Duration::from_secs(600);

/// Why a recovery is not carried out.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "this node was never assigned a member: it has no member to recover and no addresses to \
         serve on"
    )]
    NoOrder,
    #[error(
        "the request is for recovery number {requested}, but this node already knows recovery \
         number {known}; check whether the cluster has already been recovered"
    )]
    OldLineage { requested: u64, known: u64 },
    #[error(
        "a member was prepared on this node but never added, so its etcd cluster ID is unknown"
    )]
    NeverAdded,
    #[error("a quorum of the cluster responds")]
    QuorumResponds,
    #[error("{0} members are listed")]
    NotOnlyMember(usize),
    #[error("the cluster has already been recovered on another node ({detail})")]
    RecoveredElsewhere { detail: String },
    #[error("its id must be 1 to 64 letters, digits or dashes")]
    InvalidId,
    #[error("this node has already been retired")]
    AlreadyFenced,
    #[error(
        "this node's member was removed from the cluster, so its data is no longer the cluster's"
    )]
    MemberRemoved,
    #[error("the data on this node does not belong to member {member}: {detail}")]
    ForeignData { member: String, detail: String },
    #[error(
        "the recovery request is stale or predates the last reboot; inspect the nodes and run the \
         command again"
    )]
    Stale,
    #[error(
        "the request was withdrawn before the data was replaced; if you still want to replace the \
         data, start the restore or the recovery again"
    )]
    Withdrawn,
    #[error("the snapshot cannot be read: {0}")]
    Snapshot(#[from] files::PathError),
    #[error(transparent)]
    Room(#[from] disk::RoomError),
    #[error(transparent)]
    Archive(#[from] disk::ArchiveError),
}

/// The recovery request, unless it is finished. An unusable file counts as missing.
pub fn pending(keeper: &Keeper) -> Option<Recovery> {
    let path = keeper.paths.recovery_request();
    let why = match files::read::<Recovery>(&path) {
        Ok(None) => return None,
        Ok(Some(recovery)) if recovery.format == FORMAT => {
            return (!keeper.file.state.has_consumed(&recovery.id)).then_some(recovery);
        }
        Ok(Some(recovery)) => {
            format!("has format {}; this keeper reads {FORMAT}", recovery.format)
        }
        Err(error) => error.to_string(),
    };
    tracing::debug!(path = %path.display(), why, "ignoring the recovery request");
    None
}

/// Whether the request may be worked on while etcd is not running. A request for a serving
/// cluster must first pass [`super::advance_while_serving`].
pub fn may_run_while_stopped(keeper: &Keeper, recovery: &Recovery) -> bool {
    !recovery.while_serving || progress::step(keeper, recovery).is_some()
}

/// While a quorum responds, only a restore of a cluster whose sole member is `own` is admitted.
pub(super) fn check_only_member(
    recovery: &Recovery,
    list: &Members,
    own: MemberId,
) -> Result<(), Refusal> {
    match list.members.as_slice() {
        _ if !recovery.while_serving => Err(Refusal::QuorumResponds),
        [only] if only.id == own && !only.is_learner => Ok(()),
        members => Err(Refusal::NotOnlyMember(members.len())),
    }
}

/// Checks whatever can refuse a restore before its data is built.
pub(super) fn check_restore(keeper: &Keeper, recovery: &Recovery) -> Result<(), Refusal> {
    check_fresh(recovery)?;
    check_lineage(keeper, recovery)?;
    check_id(recovery)?;
    let paths = &keeper.paths;
    let snapshot = paths.snapshot_to_recover(&recovery.id);
    let size = snapshot.metadata().map_err(files::at(&snapshot))?.len();
    // The new data is a copy of the snapshot.
    disk::check_room(&paths.data, size)?;
    check_archive(keeper)
}

/// Checks that the archive has room for the old data.
pub(super) fn check_archive(keeper: &Keeper) -> Result<(), Refusal> {
    let order = keeper.order.as_ref().ok_or(Refusal::NoOrder)?;
    Ok(disk::fits_archive(&keeper.paths, &order.member_name, keeper.args.archive_limit)?)
}

/// How long a quorum must have been missing to rule out an election.
pub fn quorum_loss_timeout(keeper: &Keeper) -> Duration {
    let election = keeper.order.as_ref().map_or(0, |order| order.etcd.election_ms);
    keeper.args.timing.quorum_loss.max(Duration::from_millis(u64::from(election)) * 3)
}

/// Whether [`quorum_loss_timeout`] has passed since the first call for this request, or since
/// `lost_at`, from which on every request for the member list has failed. A quorum that responds
/// after the first call fails the request.
pub fn has_waited_for_quorum(
    keeper: &mut Keeper,
    recovery: &Recovery,
    lost_at: Option<Instant>,
) -> bool {
    if let Some((id, since)) = &keeper.recovery_seen
        && *id == recovery.id
    {
        return since.elapsed() >= quorum_loss_timeout(keeper);
    }
    keeper.recovery_seen = Some((recovery.id.clone(), lost_at.unwrap_or_else(instant)));
    // This tells the `recover` command that its request has been seen.
    if progress::step(keeper, recovery).is_none() {
        progress::set_step(&mut keeper.file.state, recovery, RecoveryStep::Waiting, "");
        keeper.save("recovery requested");
    }
    false
}

/// Checks the request against the state, the peers and the data.
pub(super) fn check_request(
    keeper: &Keeper,
    recovery: &Recovery,
    order: &Order,
    observed: &Observation,
) -> Result<(), Refusal> {
    check_lineage(keeper, recovery)?;
    if order.cluster_id.is_none() && observed.identity.is_none() {
        return Err(Refusal::NeverAdded);
    }
    check_peers(recovery, observed)?;
    check_id(recovery)?;
    match &recovery.from {
        Source::Retire if retired(&keeper.file.state).is_some() => Err(Refusal::AlreadyFenced),
        Source::Snapshot | Source::Retire => Ok(()),
        Source::Survivor { member, .. } => check_survivor(keeper, member, order, observed),
    }
}

fn check_lineage(keeper: &Keeper, recovery: &Recovery) -> Result<(), Refusal> {
    let known = known_lineage(&keeper.file.state, &recovery.from);
    if recovery.lineage <= known {
        return Err(Refusal::OldLineage { requested: recovery.lineage, known });
    }
    Ok(())
}

fn check_id(recovery: &Recovery) -> Result<(), Refusal> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    if !(1..=64).contains(&recovery.id.len()) || !recovery.id.bytes().all(is_plain) {
        return Err(Refusal::InvalidId);
    }
    Ok(())
}

fn check_survivor(
    keeper: &Keeper,
    member: &str,
    order: &Order,
    observed: &Observation,
) -> Result<(), Refusal> {
    if observed.facts.identity == IdentityFact::Removed {
        return Err(Refusal::MemberRemoved);
    }
    let own = observed.identity.or_else(|| identity::of(retired(&keeper.file.state)?));
    let data = disk::classify(&keeper.paths, &order.member_name).ok();
    if own.is_some_and(|own| own.member.to_string() == member && data == Some(DataDir::Intact(own)))
    {
        return Ok(());
    }
    Err(Refusal::ForeignData { member: member.to_owned(), detail: observed.detail.clone() })
}

fn check_peers(recovery: &Recovery, observed: &Observation) -> Result<(), Refusal> {
    let is_reachable = observed.successor.as_ref().is_some_and(|successor| successor.is_reachable);
    match observed.facts.peers {
        PeersFact::NoAnswer => Ok(()),
        PeersFact::NotListed | PeersFact::Unstarted | PeersFact::Started => {
            Err(Refusal::QuorumResponds)
        }
        PeersFact::Superseded if recovery.from == Source::Retire => Ok(()),
        PeersFact::Superseded if recovery.other_recovery_lost && !is_reachable => Ok(()),
        PeersFact::Superseded => {
            Err(Refusal::RecoveredElsewhere { detail: observed.detail.clone() })
        }
    }
}

/// Refuses a request whose author is presumably no longer waiting for it.
pub(super) fn check_fresh(recovery: &Recovery) -> Result<(), Refusal> {
    if recovery.boot_id != boot_id() || now().since(recovery.requested_at) > MAX_REQUEST_AGE {
        return Err(Refusal::Stale);
    }
    Ok(())
}
