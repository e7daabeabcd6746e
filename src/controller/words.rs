//! What is done, waited for and missing, in a human's words: for the EtcdCluster's status and for Events.

use etcd_operator_plan::{self as plan, Observed, Preflight, Readiness, Step, WaitFor};

use super::observe::View;
use super::{hand_over, progress};
use crate::clock;

/// What a step does.
pub(super) fn step_words(seen: &Observed, step: &Step) -> String {
    match step {
        Step::RunPreflight => "running the preflight checks on the nodes".into(),
        Step::SnapshotBoot => "taking a snapshot of boot etcd".into(),
        Step::AssignSeats { nodes } => {
            format!(
                "preparing members on {}",
                nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
            )
        }
        Step::AddLearner { node } => format!("adding a learner on {node}"),
        Step::StartMember { node, .. } => format!("starting the member on {node}"),
        Step::CountClients => match &seen.clients {
            plan::ClientCounts::Unknown { missing } => {
                format!("counting the clients of boot etcd and of the new members: {missing}")
            }
            plan::ClientCounts::Known { .. } => {
                "counting the clients of boot etcd and of the new members".into()
            }
        },
        Step::Found { node } => format!("bootstrapping the cluster on {node}"),
        Step::Promote { node, .. } => format!("promoting the learner on {node}"),
        Step::CheckGate => {
            "comparing the members' hashes, and testing a write and a read through each member"
                .into()
        }
        Step::MoveLeader { to, .. } => format!("transferring leadership to {}", member(seen, *to)),
        Step::RemoveBoot { .. } => "removing boot etcd".into(),
        Step::WithdrawBootDrain => "cancelling the request to stop boot etcd".into(),
        Step::TombstoneBoot => "archiving boot etcd's manifest and data".into(),
        Step::RemoveMember { node, .. } => {
            format!("removing the member on {node}: {}", why_removed(seen, node).0)
        }
        Step::Evict { node, .. } => progress::why_evicted(seen, node),
        Step::Unseat { node } => format!("releasing node {node}"),
        Step::RollOut { node, .. } => format!("restarting etcd on {node} to apply the spec"),
        Step::Readdress { node, .. } => {
            match seen.seats.iter().find(|s| s.node == *node).map(|s| &s.address) {
                Some(plan::Address::Moved { to }) => {
                    format!("the address of {node} has changed: moving its member to {to}")
                }
                _ => format!(
                    "updating the peer URL of the member on {node}: etcd lists a URL on which it does not listen"
                ),
            }
        }
        Step::CompareStores => {
            "comparing the members' hashes: etcd has raised a CORRUPT alarm and rejects all writes"
                .into()
        }
        Step::RemoveCorrupt { node, member } => {
            format!(
                "removing {member} on {node}: the CORRUPT alarm names it, and its hash differs from that of a quorum"
            )
        }
        Step::DisarmCorrupt { member } => {
            format!(
                "disarming the CORRUPT alarm of {member}: it has been removed, serves no clients, or has the same hash as the \
                 others"
            )
        }
        Step::Compact => {
            "compacting old revisions: a database has reached its quota, and etcd rejects writes"
                .into()
        }
        Step::Defragment { member } => defragments(seen, *member),
        Step::DisarmNoSpace { member } => {
            format!(
                "disarming the NOSPACE alarm of {}: all databases are below their quota",
                self::member(seen, *member)
            )
        }
        Step::PrepareRollOut => {
            "checking the image on all nodes, and taking a snapshot if the version changes".into()
        }
        Step::EnableDowngrade => "enabling etcd's downgrade to the version in the spec".into(),
        Step::CancelDowngrade => "cancelling etcd's downgrade: spec.version has changed".into(),
        Step::RollBack { node } => {
            format!("rolling back etcd on {node}: it failed to start with the new pod")
        }
        Step::CallOffRollOut { node } => {
            format!(
                "cancelling the restart of etcd on {node}: not all members and nodes are healthy"
            )
        }
        Step::HandOverKeeper { node } => format!("upgrading the keeper on {node}"),
        Step::CallOffHandOver { node } => {
            format!(
                "cancelling the keeper upgrade on {node}: not all members and nodes are healthy"
            )
        }
    }
}

fn defragments(seen: &Observed, id: plan::MemberId) -> String {
    let size = seen.space.databases.iter().find(|db| db.member == id);
    let size = size
        .map(|db| format!(" ({} MiB, {} MiB in use)", db.size >> 20, db.in_use >> 20))
        .unwrap_or_default();
    format!(
        "defragmenting the database of {}{size}; it serves no requests meanwhile",
        member(seen, id)
    )
}

/// What a human calls it.
fn member(seen: &Observed, id: plan::MemberId) -> String {
    let plan::Etcd::Known { members, .. } = &seen.etcd else { return id.to_string() };
    let urls =
        members.iter().find(|m| m.id == id).map(|m| m.peer_urls.as_slice()).unwrap_or_default();
    let seat = seen.seats.iter().find(|s| urls.contains(&s.peer_url));
    seat.map_or_else(|| id.to_string(), |seat| format!("the member on {}", seat.node))
}

/// Why a member of ours is removed, and whether it is lost.
pub(super) fn why_removed(seen: &Observed, node: &plan::NodeName) -> (String, bool) {
    let seat = seen.seats.iter().find(|s| s.node == *node);
    let plan::Etcd::Known { members, .. } = &seen.etcd else { return (String::new(), false) };
    let member = seat.and_then(|s| members.iter().find(|m| m.peer_urls.contains(&s.peer_url)));
    let is_healthy = member.is_some_and(|m| matches!(m.health, plan::EtcdHealth::Healthy { .. }));
    match seat {
        Some(plan::Seat { keeper: plan::KeeperView::Refused { reason, message }, .. })
            if !is_healthy =>
        {
            (format!("its data is lost ({reason}: {message})"), true)
        }
        Some(seat) if !is_healthy && seat.away_since_ms.is_some() => {
            let since = seat.down_since_ms.map(clock::rfc3339).unwrap_or_default();
            (format!("it has been down since {since}, and its node is unavailable"), true)
        }
        _ if seen.spec.abort => ("rolling back to boot etcd".into(), false),
        _ => (format!("spec.size is {}", seen.spec.size), false),
    }
}

/// The message of a wait. It starts with "Waiting for", because a reason such as `VotersHealthy` reads as its opposite.
pub(super) fn wait_words(view: &View, seen: &Observed, what: WaitFor) -> String {
    format!("Waiting for {}", awaited(view, seen, what))
}

fn awaited(view: &View, seen: &Observed, what: WaitFor) -> String {
    if let (Err(why), WaitFor::MembersPrepared | WaitFor::FirstMember) = (&view.ca, what) {
        return with_detail("a usable CA", why);
    }
    match what {
        WaitFor::Unpause => "spec.paused to be set to false".into(),
        WaitFor::Agents => format!("the agents on {}", silent_agents(seen)),
        WaitFor::PreflightChecks => match &seen.preflight {
            Preflight::Pending { missing } => format!("the preflight checks of {missing}"),
            Preflight::NotRun | Preflight::Passed | Preflight::Failed { .. } => "the preflight checks".into(),
        },
        WaitFor::BootSnapshot => with_boots_words(view, "the snapshot of boot etcd"),
        WaitFor::MembersPrepared => {
            let missing = |s: &plan::Seat| match &s.keeper {
                plan::KeeperView::NotPrepared { why } => Some(format!("{}: {why}", s.node)),
                _ => None,
            };
            with_detail("the members to be prepared", &seen.seats.iter().filter_map(missing).collect::<Vec<_>>().join("; "))
        }
        WaitFor::FirstMember => {
            let node = view.status.founding.as_ref().map(|f| f.node.as_str()).unwrap_or_default();
            let keeper = view.member_of(node).and_then(|m| m.status.as_ref()?.keeper.clone()).unwrap_or_default();
            let says = format!("{} {} {}", keeper.phase, keeper.reason, keeper.message);
            with_detail(&format!("the first member to start on {node}"), says.trim_end())
        }
        WaitFor::LearnerStarts => with_detail("a learner to start", &learners(view, seen)),
        WaitFor::LearnerCatchesUp => with_detail("a learner to catch up", &learners(view, seen)),
        WaitFor::VotersHealthy => match unhealthy_voters(view, seen).as_slice() {
            [] => "all voters to be healthy and to have a leader".into(),
            names => format!("all voters to be healthy: {}", names.join("; ")),
        },
        WaitFor::ApiServersConnect => match lacking(seen).as_slice() {
            [] => "the client counts of boot etcd and of the new members".into(),
            remotes => format!(
                "clients to connect to the new members (for up to 145 s after all members listen): {}",
                remotes.join(", ")
            ),
        },
        WaitFor::BootRemovalGate => match &seen.gate {
            plan::Gate::NotYet { why, .. } => with_detail("the checks before boot etcd's removal", why),
            _ => "the checks before boot etcd's removal".into(),
        },
        WaitFor::BootDrain => with_boots_words(view, "boot etcd to stop"),
        WaitFor::BootTombstone => with_boots_words(view, "boot etcd's manifest and data to be archived"),
        WaitFor::ApiServersReconnect => {
            "the API servers to reconnect (up to 145 s after a member started or this controller became the leader)".into()
        }
        WaitFor::MemberDrain => "a member to stop".into(),
        WaitFor::RollOutPrepared => match &seen.roll_out {
            plan::Preparation::Pending { missing, .. } => with_detail("the rollout to be prepared", missing),
            _ => "the rollout to be prepared".into(),
        },
        WaitFor::MemberRestart => {
            let of = |wanted: plan::RunsWith| {
                let seats = seen.seats.iter().filter(move |s| s.runs_with == wanted);
                seats.map(|s| format!("{}{}", s.node, hand_over::hindrance(s))).collect::<Vec<_>>().join(", ")
            };
            match (of(plan::RunsWith::UnderWay), of(plan::RunsWith::Unknown)) {
                (nodes, _) if !nodes.is_empty() => {
                    format!("etcd to restart on {nodes}; it does so once its agent responds and the other members form a quorum")
                }
                (_, nodes) if !nodes.is_empty() => {
                    format!("a keeper upgrade, because the keeper does not report etcd's settings: {nodes}")
                }
                (_, _) => "the spec to be rolled out".into(),
            }
        }
        WaitFor::KeeperHandOver => {
            let handing = |s: &&plan::Seat| matches!(s.binary, plan::KeeperBinary::Ordered | plan::KeeperBinary::HandingOver);
            let words = |s: &plan::Seat| format!("{}{}", s.node, hand_over::hindrance(s));
            let nodes: Vec<_> = seen.seats.iter().filter(handing).map(words).collect();
            format!("the keeper upgrade on {}; etcd keeps running", nodes.join(", "))
        }
    }
}

fn with_detail(text: &str, detail: &str) -> String {
    if detail.is_empty() { text.to_owned() } else { format!("{text}: {detail}") }
}

/// With what boot's agent says.
fn with_boots_words(view: &View, text: &str) -> String {
    let Some(member) = view.boot_member() else { return text.to_owned() };
    let said = member
        .status
        .as_ref()
        .and_then(|s| s.boot.as_ref())
        .map(|b| b.message.as_str())
        .unwrap_or_default();
    let node = &member.spec.node_name;
    if said.is_empty() { format!("{text} ({node})") } else { format!("{text} ({node}: {said})") }
}

fn silent_agents(seen: &Observed) -> String {
    let silent =
        |n: &&plan::Node| n.agent == plan::AgentView::Silent || n.readiness == Readiness::NotReady;
    let silent = seen.nodes.iter().filter(silent).map(|n| n.name.to_string());
    let is_selected = |s: &&plan::Seat| seen.nodes.iter().any(|n| n.name == s.node);
    let unselected = seen.seats.iter().filter(|s| !is_selected(s));
    let unselected = unselected
        .map(|s| format!("{}, whose Node is gone or no longer matches spec.pod.nodeSelector (restore its labels)", s.node));
    silent.chain(unselected).collect::<Vec<_>>().join(", ")
}

/// Entries in one significant digit: a message that changes with each of them would be written all the time.
fn about(entries: u64) -> u64 {
    let digit = 10_u64.pow(entries.checked_ilog10().unwrap_or(0));
    entries / digit * digit
}

/// The seats whose member is no voter yet, how far behind it is, and what their keepers say.
fn learners(view: &View, seen: &Observed) -> String {
    let plan::Etcd::Known { members, .. } = &seen.etcd else { return String::new() };
    let is_learner =
        |s: &&plan::Seat| members.iter().any(|m| m.is_learner && m.peer_urls.contains(&s.peer_url));
    let words = |s: &plan::Seat| {
        let status = view.member_of(&s.node.0).and_then(|m| m.status.clone()).unwrap_or_default();
        let keeper = status.keeper.filter(|k| !k.message.is_empty());
        let said = keeper
            .map(|k| {
                format!(
                    " ({})",
                    with_detail(if k.reason.is_empty() { &k.phase } else { &k.reason }, &k.message)
                )
            })
            .unwrap_or_default();
        let learner = members.iter().find(|m| m.peer_urls.contains(&s.peer_url));
        let behind = match learner.map(|m| m.health) {
            Some(plan::EtcdHealth::Healthy { lag: (now, _), .. }) if now < u64::MAX => {
                format!(", about {} entries behind", about(now))
            }
            _ => String::new(),
        };
        let still = progress::stands_still(seen, s);
        let before = seen.nodes.iter().find(|n| n.name == s.node).and_then(|n| n.evicted_ms);
        let again = before
            .map(|at| format!(", last evicted at {}", clock::rfc3339(at)))
            .unwrap_or_default();
        format!("{}{behind}{still}{again}{said}", s.node)
    };
    seen.seats.iter().filter(is_learner).map(words).collect::<Vec<_>>().join("; ")
}

/// Voters that did not answer or complain, by name and node.
pub(super) fn unhealthy_voters(view: &View, seen: &Observed) -> Vec<String> {
    let plan::Etcd::Known { members, .. } = &seen.etcd else { return Vec::new() };
    let words = |m: &plan::EtcdMember| {
        let name = if m.name.is_empty() { m.id.to_string() } else { m.name.clone() };
        let errors =
            view.status_of(etcd_operator_types::MemberId(m.id.0)).map(|s| s.errors.join(", "));
        match (m.health, errors) {
            // Alarms of another member, or NOSPACE: it votes, but somebody has to look.
            (_, Some(errors)) if !errors.is_empty() => Some(format!("{name} reports: {errors}")),
            (plan::EtcdHealth::Healthy { .. }, _) => None,
            (_, Some(_)) => Some(format!("{name} has no leader")),
            (_, None) if seen.space.may_be_defragmenting(m.id, seen.now_ms) => {
                Some(format!("{name} does not respond: its database is being defragmented"))
            }
            (_, None) => Some(format!("{name} does not respond")),
        }
    };
    members.iter().filter(|m| !m.is_learner).filter_map(words).collect()
}

/// Addresses of clients that boot has more connections of than a new member has. No counts: they change all the time.
fn lacking(seen: &Observed) -> Vec<String> {
    let plan::ClientCounts::Known { remotes, .. } = &seen.clients else { return Vec::new() };
    remotes
        .iter()
        .filter(|r| r.to_members.iter().any(|n| *n < r.to_boot))
        .map(|r| r.ip.clone())
        .collect()
}
