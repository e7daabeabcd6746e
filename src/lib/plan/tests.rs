//! Table tests of [`plan`], and helpers for all of the crate's tests.
#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::expect_used,
    reason = "a table that is wrong in itself ends its test"
)]

mod abort;
mod boot_removal;
mod bootstrap;
mod clients;
mod corruption;
mod default_backup;
mod eviction;
mod growth;
mod intents;
mod joining;
mod keeper_upgrade;
mod keepers;
mod kubeadm;
mod leader;
mod messages;
mod obstacles;
mod ordering;
mod phase;
mod preflight;
mod quorum;
mod readdress;
mod reasons;
mod relays;
mod replace;
mod requeue;
mod rollout;
mod scale_down;
mod size;
mod space;
mod steady;
mod timer;
mod two_voters;
mod unreachable;

use std::time::Duration;

use etcd_operator_types::Timestamp;

use crate::{
    Address, AgentView, ApiServer, Boot, BootDrain, BootHost, ClientCounts, ClusterId, Downgrade,
    Etcd, EtcdHealth, Founding, Gate, HoldReason, KeeperBinary, KeeperView, ListedMember, MemberId,
    Node, NodeName, Observed, Plan, Preflight, Preparation, Readiness, RemoteClient, Removal,
    RemovalCause, Restart, RunsWith, Seat, Snapshot, Spec, Step, Tombstone, Unreachable, WaitFor,
    plan,
};

/// The time of every observation. It leaves room for the oldest events.
pub(crate) const NOW: Timestamp = Timestamp::from_millis(1_000_000);
const EPOCH: Timestamp = Timestamp::EPOCH;
/// How long a learner may make no progress.
const LEARNER_TIMEOUT: Duration = ms(300_000);
/// How long a voter must be away.
const GRACE: Duration = ms(200_000);
const BOOT: MemberId = MemberId(0xb);

/// Boot etcd is alone, the preflight has passed, the snapshot is taken, and there is no seat.
fn before_the_first_change(nodes: usize, size: u32) -> Observed {
    Observed {
        step_rules: crate::StepRules::Full,
        kubeadm: None,
        now: NOW,
        spec: Spec::of_size(size),
        nodes: (1..=nodes).map(node).collect(),
        seats: Vec::new(),
        boot: Boot::Member {
            id: Some(BOOT),
            host: BootHost::StaticPod,
            snapshot: Snapshot::Taken,
            drain: BootDrain::None,
            tombstone: Tombstone::None,
        },
        founding: Founding::Over,
        etcd: Etcd::Known { cluster: ClusterId(7), members: vec![boot(leader())] },
        clients: ClientCounts::Unknown { missing: "not asked for".into() },
        gate: Gate::NotChecked,
        preflight: Preflight::Passed,
        learner_timeout: LEARNER_TIMEOUT,
        replace_after: GRACE,
        roll_out_timeout: crate::RollOutTimers::default().timeout,
        adds_while_voter_down: true,
        roll_out_refused: None,
        rolled_back: None,
        roll_out: Preparation::Ready,
        downgrade: Downgrade::None,
        api_servers: Vec::new(),
        all_relayed: false,
        learners_at_once: 1,
        alarmed: Vec::new(),
        stores: crate::Stores::NotCompared,
        leader_moved_at: None,
        leader_returned_at: None,
        ineligible_nodes: Vec::new(),
        space: crate::Space::default(),
    }
}

/// There are `size` prepared seats without members.
fn seated(size: u32) -> Observed {
    let mut o = before_the_first_change(5, size);
    o.seats = (1..=size as usize).map(seat).collect();
    o
}

/// The first `voters` of `size` seats vote, and boot etcd leads.
fn joined(size: u32, voters: usize) -> Observed {
    let mut o = seated(size);
    for n in 1..=voters {
        list(&mut o, n, voter());
    }
    o
}

/// All seats vote (at size 1 it is a learner), the clients are connected, the gate has passed, and
/// boot etcd leads.
fn ready(size: u32) -> Observed {
    let mut o = joined(size, size as usize);
    if size == 1 {
        member(&mut o, 1).is_learner = true;
    }
    connected(&mut o);
    o.gate = Gate::Passed { at: NOW - ms(1_000) };
    o
}

/// Like `ready`, but a new voter leads.
fn led_by_new_member(size: u32) -> Observed {
    let mut o = ready(size);
    member(&mut o, 1).is_learner = false;
    member(&mut o, 1).health = leader();
    members(&mut o)[0].health = follower();
    o
}

/// Boot etcd has been removed.
fn removed(size: u32) -> Observed {
    let mut o = led_by_new_member(size);
    members(&mut o).remove(0);
    o
}

/// Boot etcd has its tombstone.
fn after_the_pivot(size: u32) -> Observed {
    let mut o = removed(size);
    if let Boot::Member { tombstone, .. } = &mut o.boot {
        *tombstone = Tombstone::Set;
    }
    o
}

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(crate) const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Asserts that there is a message, and that it contains `part`.
#[track_caller]
pub(crate) fn assert_contains(message: Option<impl AsRef<str>>, part: &str) {
    let message = message.as_ref().map(AsRef::as_ref);
    assert!(message.is_some_and(|text| text.contains(part)), "{part:?} is not in {message:?}");
}

fn node(n: usize) -> Node {
    Node {
        name: NodeName(format!("cp{n}")),
        zone: String::new(),
        is_worker: false,
        readiness: Readiness::Ready,
        cordoned: false,
        agent: AgentView::Fresh,
        evicted_at: None,
        evictions: 0,
        obstacle: None,
    }
}

pub(crate) fn name(n: usize) -> NodeName {
    NodeName(format!("cp{n}"))
}

pub(crate) fn id(n: usize) -> MemberId {
    MemberId(n as u64)
}

fn url(n: usize) -> String {
    format!("https://10.0.0.{n}:2380")
}

fn seat(n: usize) -> Seat {
    Seat {
        node: name(n),
        member_name: format!("cp{n}-1"),
        peer_url: url(n),
        address: Address::Right,
        url_of: None,
        ordered: None,
        keeper: KeeperView::Waiting { reason: "WaitToBeAdded".into() },
        binary: KeeperBinary::Unknown,
        runs_with: RunsWith::Current,
        restart_ordered_at: None,
        replaced_at: None,
        may_roll_back: false,
        problem: None,
        no_progress_since: None,
        down_since: None,
        unsettled_since: None,
        away_since: None,
        up_since: Some(EPOCH),
        is_leaving: false,
        is_node_deleted: false,
        failed_drains: 0,
        recorded_revisions: 0,
    }
}

fn boot(health: EtcdHealth) -> ListedMember {
    ListedMember {
        id: BOOT,
        is_slow: false,
        has_api_server: false,
        name: "boot".into(),
        peer_urls: vec!["https://10.0.0.1:12380".into()],
        is_learner: false,
        health,
    }
}

fn leader() -> EtcdHealth {
    EtcdHealth::Healthy { is_leader: true, lag: (0, Some(0)) }
}

fn follower() -> EtcdHealth {
    lagging(0, Some(0))
}

fn lagging(now: u64, before: Option<u64>) -> EtcdHealth {
    EtcdHealth::Healthy { is_leader: false, lag: (now, before) }
}

/// How a member is listed.
struct As {
    learner: bool,
    health: EtcdHealth,
}

fn voter() -> As {
    As { learner: false, health: follower() }
}

fn learner(health: EtcdHealth) -> As {
    As { learner: true, health }
}

/// Lists the member of seat `n`, with its keeper running.
fn list(o: &mut Observed, n: usize, how: As) {
    let seat = o.seats.iter_mut().find(|s| s.node == name(n)).expect("seated");
    (seat.ordered, seat.keeper) = (Some(id(n)), KeeperView::Running);
    let member = ListedMember {
        id: id(n),
        is_slow: false,
        has_api_server: false,
        name: format!("cp{n}-1"),
        peer_urls: vec![url(n)],
        is_learner: how.learner,
        health: how.health,
    };
    members(o).push(member);
}

fn members(o: &mut Observed) -> &mut Vec<ListedMember> {
    match &mut o.etcd {
        Etcd::Known { members, .. } => members,
        Etcd::Unknown { .. } => panic!("the table's etcd is unknown"),
    }
}

fn member(o: &mut Observed, n: usize) -> &mut ListedMember {
    members(o).iter_mut().find(|m| m.id == id(n)).expect("listed")
}

/// Lists a member that the operator did not add.
fn foreign_member(o: &mut Observed) {
    members(o).push(ListedMember {
        id: MemberId(0x66),
        is_slow: false,
        has_api_server: false,
        name: "stranger".into(),
        peer_urls: vec!["https://10.9.9.9:2380".into()],
        is_learner: false,
        health: follower(),
    });
}

/// One API server is connected to all members, which have been listening for a second.
fn connected(o: &mut Observed) {
    let to_members = vec![30; o.seats.len()];
    counted(o, 1_000, vec![RemoteClient { ip: "10.0.0.1".into(), to_boot: 30, to_members }]);
}

fn counted(o: &mut Observed, listening_for_ms: u64, remotes: Vec<RemoteClient>) {
    o.clients = ClientCounts::Known { listening_since: NOW - ms(listening_for_ms), remotes };
}

fn drain(o: &mut Observed, to: BootDrain) {
    match &mut o.boot {
        Boot::Member { drain, .. } => *drain = to,
        Boot::None => panic!("the table has no boot"),
    }
}

fn host(o: &mut Observed, to: BootHost) {
    match &mut o.boot {
        Boot::Member { host, .. } => *host = to,
        Boot::None => panic!("the table has no boot"),
    }
}

#[track_caller]
fn does(o: &Observed, step: Step) {
    assert_eq!(plan(o), Plan::Do(step));
}

#[track_caller]
fn waits(o: &Observed, for_what: WaitFor) {
    match plan(o) {
        Plan::Wait { what, .. } => assert_eq!(what, for_what),
        other => panic!("no wait for {for_what}: {other:?}"),
    }
}

/// Asserts a wait with this requeue interval.
#[track_caller]
fn requeues_after(o: &Observed, after_ms: u64) {
    match plan(o) {
        Plan::Wait { requeue_after, .. } => assert_eq!(requeue_after, ms(after_ms)),
        other => panic!("no wait: {other:?}"),
    }
}

/// Asserts a hold with this reason, whose message contains `text`.
#[track_caller]
fn holds(o: &Observed, why: HoldReason, text: &str) {
    match plan(o) {
        Plan::Hold { reason, next_step } => {
            assert_eq!(reason, why, "{next_step}");
            assert!(next_step.contains(text), "{text:?} is not in {next_step:?}");
        }
        other => panic!("no hold {why}: {other:?}"),
    }
}

#[track_caller]
fn drains(o: &Observed, attempt: u32) {
    does(o, Step::RemoveBoot { boot: BOOT, how: Removal::Drain { attempt } });
}
