//! etcd's settings: what the spec wants, what a seat's order has, what its etcd runs with.

use etcd_operator_api::member::{EtcdMember, RestartSpec, Settings};
use etcd_operator_node::contract::QUOTA_BYTES;
use etcd_operator_plan::{self as plan, KeeperBinary, NodeName, RunsWith};
use etcd_operator_types::MemberId;

use super::act::Outcome;
use super::observe::View;
use super::{Context, ControllerError, members, pods, readdress};

/// What the spec wants.
pub(crate) fn wanted(view: &View) -> Settings {
    let etcd = view.cluster.spec.etcd.clone().unwrap_or_default();
    normal(Settings {
        quota_backend_bytes: etcd.quota_backend_bytes.unwrap_or_default(),
        heartbeat_ms: etcd.heartbeat_interval.unwrap_or_default(),
        election_ms: etcd.election_timeout.unwrap_or_default(),
        max_request_bytes: etcd.max_request_bytes.unwrap_or_default(),
        max_txn_ops: etcd.max_txn_ops.unwrap_or_default(),
        snapshot_count: etcd.snapshot_count.unwrap_or_default(),
        extra_args: etcd.extra_args,
        expose_metrics: etcd.expose_metrics.unwrap_or(false),
        client_http: view.is_standalone()
            && etcd.client_http.unwrap_or_else(|| has_client_http(view)),
    })
}

/// A new cluster serves HTTP, and one that exists stays as its members are.
fn has_client_http(view: &View) -> bool {
    let seats = view.seats();
    // An EtcdMember that was re-created knows it only from its keeper.
    let settings = |member: &&EtcdMember| {
        [member.spec.seat.as_ref().and_then(|seat| seat.order.settings.clone()), running(member)]
    };
    seats.iter().flat_map(settings).flatten().any(|settings| settings.client_http)
        || seats.is_empty() && view.status.cluster_id.is_none()
}

/// The quota is explicit in what the agents write: an order without settings is one with this.
fn normal(settings: Settings) -> Settings {
    match settings.quota_backend_bytes {
        0 => Settings {
            quota_backend_bytes: i64::try_from(QUOTA_BYTES).unwrap_or(i64::MAX),
            ..settings
        },
        _ => settings,
    }
}

/// The quota that a member runs with, as far as is known. From 3.6 on etcd says it itself.
pub(crate) fn quota_of(view: &View, id: MemberId) -> i64 {
    normal(running_as(view, id).unwrap_or_else(|| wanted(view))).quota_backend_bytes
}

fn running_as(view: &View, id: MemberId) -> Option<Settings> {
    let is_its = |seat: &&EtcdMember| {
        readdress::member_of(view, seat).is_some_and(|(member, _)| member.id == id)
    };
    view.seats().into_iter().find(is_its).and_then(running)
}

/// What its etcd runs with, as its keeper says.
fn running(seat: &EtcdMember) -> Option<Settings> {
    seat.status.as_ref()?.keeper.as_ref()?.runs_with.clone()
}

/// The order to restart that its keeper has not done with.
fn open_restart(member: &EtcdMember) -> Option<&RestartSpec> {
    let restart = member.spec.seat.as_ref()?.order.restart.as_ref()?;
    let done = member
        .status
        .as_ref()
        .and_then(|s| s.keeper.as_ref())
        .is_some_and(|k| k.consumed.contains(&restart.id));
    (!done).then_some(restart)
}

/// When the restart that is under way was ordered, ms.
pub(crate) fn restart_ordered_ms(member: &EtcdMember) -> Option<u64> {
    open_restart(member).and_then(|restart| members::asked_at(RESTART, &restart.id))
}

/// As the planner takes it; `binary` = which keeper it has.
pub(crate) fn view(member: &EtcdMember, wanted: &Settings, binary: &KeeperBinary) -> RunsWith {
    let order = member.spec.seat.as_ref().map(|seat| &seat.order);
    let ordered = order.map(|order| normal(order.settings.clone().unwrap_or_default()));
    let keeper = member.status.clone().unwrap_or_default().keeper.unwrap_or_default();
    // An order that was taken back may still lie on its disk until it has read the next one.
    let is_unread = order
        .is_some_and(|order| keeper.order_sequence < order.sequence && order.restart.is_none());
    let has_restart = order.is_some_and(|order| order.restart.is_some());
    match (keeper.runs_with.map(normal), keeper.phase.as_str()) {
        // One from before it said so restarted for each change.
        (None, "Running" | "Draining") if ordered.as_ref() != Some(wanted) => RunsWith::Unknown,
        // Until its keeper has done with it: what it runs with now may be about to end.
        (Some(_), _) if open_restart(member).is_some() => RunsWith::UnderWay,
        (runs @ Some(_), _) if is_unread && runs != ordered => RunsWith::UnderWay,
        (Some(runs), _) if runs == *wanted => RunsWith::Current,
        (None, _) if ordered.as_ref() == Some(wanted) => RunsWith::Current,
        // Done with an order for them, and still not running with them: an older keeper, which does not know them all. It would be done with the next order as well.
        (Some(_), _)
            if *binary != KeeperBinary::Current
                && ordered.as_ref() == Some(wanted)
                && has_restart =>
        {
            RunsWith::Current
        }
        (Some(_) | None, _) => RunsWith::Outdated,
    }
}

/// An order that has other settings than its etcd runs with, though those are the ones that are wanted: set back, or taken back. They would count at its
/// next start. Returns how many objects were written.
pub(crate) async fn ensure(context: &Context, view: &View) -> Result<usize, ControllerError> {
    let wanted = wanted(view);
    let mut written = 0;
    for member in view.seats() {
        let runs_with = running(member).map(normal);
        let ordered = member
            .spec
            .seat
            .as_ref()
            .map(|seat| normal(seat.order.settings.clone().unwrap_or_default()));
        if runs_with.as_ref() == Some(&wanted)
            && ordered.as_ref() != Some(&wanted)
            && open_restart(member).is_none()
        {
            members::change_order(context, member, |order| order.settings = Some(wanted.clone()))
                .await?;
            written += 1;
        }
    }
    Ok(written)
}

/// Why the spec's settings must not be applied.
pub(crate) fn refusal(view: &View) -> Option<String> {
    timing(view).or_else(|| quota(view))
}

fn timing(view: &View) -> Option<String> {
    let run = view.seats().into_iter().filter_map(running);
    // Boot's are not known: most likely etcd's own.
    let boot = (view.boot_endpoint().is_some() && !view.boot_is_out()).then(Settings::default);
    side_by_side(run.chain([wanted(view)]).chain(boot))
}

/// While they roll out members run side by side with what was and what is wanted: a heartbeat that is longer than another's election timeout would have that one
/// without a leader, again and again.
fn side_by_side(all: impl Iterator<Item = Settings>) -> Option<String> {
    let or = |value: i32, default: i32| if value == 0 { default } else { value };
    let of = |s: Settings| (or(s.heartbeat_ms, 100), or(s.election_ms, 1000));
    let (heartbeat, election) =
        all.map(of).reduce(|(h, e), (heartbeat, election)| (h.max(heartbeat), e.min(election)))?;
    (heartbeat.saturating_mul(2) > election).then(|| {
        format!(
            "spec.etcd: during the rollout, members with a heartbeat interval of {heartbeat} ms would run alongside members \
             with an election timeout of {election} ms and repeatedly lose their leader; change the values in steps (when \
             raising both, electionTimeout first)"
        )
    })
}

/// Only where it is to be lower than what a member has, as far as that is known: no other change is refused for how full the databases are.
fn quota(view: &View) -> Option<String> {
    let wanted = wanted(view).quota_backend_bytes;
    let members = || view.etcd.iter().flat_map(|reading| &reading.members);
    let keeps = |id| {
        running_as(view, id).is_some_and(|settings| normal(settings).quota_backend_bytes <= wanted)
    };
    let sizes = members().filter_map(|(_, status)| status.as_ref()).map(|status| status.db_size);
    members()
        .any(|(member, _)| !keeps(member.id))
        .then(|| too_full(wanted, sizes.max().unwrap_or(0)))
        .flatten()
}

/// A tenth of room: at the quota etcd takes no more writes, from anybody.
fn too_full(quota: i64, largest: i64) -> Option<String> {
    (largest > quota / 10 * 9).then(|| {
        format!(
            "spec.etcd.quotaBackendBytes is {quota}, but a database already has {largest} bytes: at its quota etcd rejects all \
             writes, including those of the Kubernetes API; raise the quota, or compact and defragment first"
        )
    })
}

/// Of a member that is made now: what the spec wants, unless that must not be; then what those that are there have, and the rest rolls out later.
pub(crate) fn of_new(view: &View) -> Settings {
    let there =
        || view.seats().into_iter().find_map(|m| m.spec.seat.as_ref()?.order.settings.clone());
    if refusal(view).is_some() { there().unwrap_or_default() } else { wanted(view) }
}

/// What the IDs of restarts begin with; the time in them tells how old an order is.
pub(crate) const RESTART: &str = "restart";

/// The order of a seat gets what the spec wants: its keeper restarts etcd with it, or its agent puts another pod in the place of the one that runs.
pub(crate) async fn apply(
    context: &Context,
    view: &View,
    node: &NodeName,
    restart: plan::Restart,
) -> Result<Outcome, ControllerError> {
    // Somebody else may have gone on from here.
    if view.is_stale() {
        return Ok(Outcome::NotYet);
    }
    let overruled = match restart {
        plan::Restart::WhileQuorum => false,
        plan::Restart::Overruled => true,
    };
    let (wanted, restart) =
        (wanted(view), RestartSpec { id: members::ask(RESTART, view.now_ms), overruled });
    let member = member_of(view, node)?;
    // Another pod brings the settings with it.
    let pod = pods::order(view, member, overruled);
    // With a question to its agent: one that does not answer does not bring the order either.
    let written = members::change(context, member, |spec| {
        spec.nonce.clone_from(&restart.id);
        if let Some(seat) = &mut spec.seat {
            seat.order.settings = Some(wanted.clone());
            match &pod {
                Some((pod, order)) => {
                    (seat.pod, seat.roll_out) = (pod.clone(), Some(order.clone()))
                }
                None => seat.order.restart = Some(restart.clone()),
            }
            seat.order.sequence += 1;
        }
    });
    written.await.map(|_| Outcome::Done)
}

/// No restart: the settings count from the next start on, the pod stays.
pub(crate) async fn call_off(
    context: &Context,
    view: &View,
    node: &NodeName,
) -> Result<(), ControllerError> {
    let member = member_of(view, node)?;
    let there = member.status.as_ref().and_then(|s| s.pod.clone());
    members::change(context, member, |spec| {
        let Some(seat) = &mut spec.seat else { return };
        if seat.order.restart.take().is_some() {
            seat.order.sequence += 1;
        }
        pods::call_off(seat, there.as_ref());
    })
    .await
    .map(drop)
}

fn member_of<'a>(view: &'a View, node: &NodeName) -> Result<&'a EtcdMember, ControllerError> {
    view.member_of(&node.0)
        .ok_or_else(|| ControllerError::Object(format!("{node} has no EtcdMember")))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use etcd_operator_api::member::{EtcdMemberStatus, KeeperStatus, Role};

    use super::*;

    const OLD: Settings = with_heartbeat(0);
    const NEW: Settings = with_heartbeat(200);

    const fn with_heartbeat(heartbeat_ms: i32) -> Settings {
        Settings {
            quota_backend_bytes: 8 << 30,
            heartbeat_ms,
            election_ms: 0,
            max_request_bytes: 0,
            max_txn_ops: 0,
            snapshot_count: 0,
            extra_args: BTreeMap::new(),
            expose_metrics: false,
            client_http: false,
        }
    }

    fn seen(
        ordered: Option<Settings>,
        restart: Option<&str>,
        phase: &str,
        runs_with: Option<Settings>,
    ) -> RunsWith {
        view(&member(ordered, restart, phase, runs_with), &NEW, &KeeperBinary::Current)
    }

    fn member(
        ordered: Option<Settings>,
        restart: Option<&str>,
        phase: &str,
        runs_with: Option<Settings>,
    ) -> EtcdMember {
        let mut member = EtcdMember::new("c-cp1", members::blank("c", "cp1", Role::Member, 1));
        let seat = serde_json::json!({"image": "etcd:v3.6.16", "probePort": 1, "order": {"sequence": 1, "run": "Run", "restart": restart.map(|id| serde_json::json!({"id": id})),
            "memberName": "cp1-1", "peerURL": "", "clientURL": "", "metricsPort": 1, "clientHttpPort": 1}});
        member.spec.seat = Some(serde_json::from_value(seat).unwrap());
        member.spec.seat.as_mut().unwrap().order.settings = ordered;
        let consumed = vec!["done".to_owned()];
        let keeper = KeeperStatus {
            phase: phase.into(),
            runs_with,
            consumed,
            order_sequence: 1,
            ..KeeperStatus::default()
        };
        member.status =
            Some(EtcdMemberStatus { keeper: Some(keeper), ..EtcdMemberStatus::default() });
        member
    }

    #[test]
    fn a_keeper_that_is_done_with_an_order_and_runs_other_settings_does_not_know_them() {
        use RunsWith::{Current, Outdated, UnderWay};
        let refused = KeeperBinary::Refused { message: String::new() };
        let seen = |ordered, restart| {
            view(&member(Some(ordered), restart, "Running", Some(OLD)), &NEW, &refused)
        };
        assert_eq!(seen(NEW, Some("done")), Current);
        for (ordered, restart, is) in
            [(NEW, Some("open"), UnderWay), (NEW, None, Outdated), (OLD, Some("done"), Outdated)]
        {
            assert_eq!(seen(ordered, restart), is, "{restart:?}");
        }
    }

    #[test]
    fn what_would_not_fit_side_by_side_or_is_nearly_full_is_refused_with_the_way_out() {
        let with = |heartbeat_ms, election_ms| Settings { heartbeat_ms, election_ms, ..OLD };
        let refused = |all: &[Settings]| side_by_side(all.iter().cloned());
        assert_eq!(refused(&[with(0, 0), with(200, 2000)]), None);
        assert_eq!(refused(&[with(0, 0), with(500, 5000)]), None);
        let why = refused(&[with(0, 0), with(501, 5000)]).unwrap();
        assert!(
            why.contains("heartbeat interval of 501 ms")
                && why.contains("timeout of 1000 ms")
                && why.contains("in steps"),
            "{why}"
        );
        assert!(refused(&[with(1000, 10_000), with(0, 0)]).is_some());
        assert_eq!(too_full(1000, 900), None);
        let why = too_full(1000, 901).unwrap();
        assert!(why.contains("901 bytes") && why.contains("raise the quota"), "{why}");
    }

    #[test]
    fn only_a_new_standalone_cluster_gets_http_by_default() {
        let mut view = crate::structure::tests::view(Vec::new());
        assert!(!wanted(&view).client_http, "the datastore");
        view.kind = crate::found::Kind::Standalone;
        assert!(wanted(&view).client_http);
        for has in [true, false] {
            view.members =
                vec![member(Some(Settings { client_http: has, ..OLD }), None, "Running", None)];
            view.cluster.spec.etcd = None;
            assert_eq!(wanted(&view).client_http, has);
            view.cluster.spec.etcd.get_or_insert_default().client_http = Some(!has);
            assert_eq!(wanted(&view).client_http, !has);
        }
    }

    #[test]
    fn a_full_database_refuses_only_a_lower_quota() {
        let mut view = crate::structure::tests::view(Vec::new());
        let status = etcd_operator_etcd::client::MemberStatus {
            db_size: 15 << 29,
            ..crate::structure::tests::answer()
        };
        let listed = etcd_operator_etcd::client::Member {
            id: MemberId(7),
            name: "cp1-1".into(),
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
            is_learner: false,
        };
        let cluster_id = etcd_operator_types::ClusterId(1);
        view.etcd = Ok(crate::etcd::Reading { cluster_id, members: vec![(listed, Some(status))] });
        let mut of = |runs_with: Option<i64>| {
            let runs_with =
                runs_with.map(|quota_backend_bytes| Settings { quota_backend_bytes, ..OLD });
            let mut member = member(Some(OLD), None, "Running", runs_with);
            let order = &mut member.spec.seat.as_mut().unwrap().order;
            (order.cluster_id, order.member_id) =
                (Some(cluster_id.to_string()), Some(MemberId(7).to_string()));
            view.members = vec![member];
            refusal(&view)
        };
        assert_eq!(of(Some(8 << 30)), None);
        assert!(of(Some(16 << 30)).is_some_and(|why| why.contains("raise the quota")));
        assert!(of(None).is_some(), "boot's is not known");
    }

    #[test]
    fn an_order_that_was_taken_back_counts_until_its_keeper_has_read_that() {
        let mut member = EtcdMember::new("c-cp1", members::blank("c", "cp1", Role::Member, 1));
        let seat = serde_json::json!({"image": "etcd:v3.6.16", "probePort": 1, "order": {"sequence": 5, "run": "Run", "memberName": "cp1-1",
            "peerURL": "", "clientURL": "", "metricsPort": 1, "clientHttpPort": 1, "settings": NEW}});
        member.spec.seat = Some(serde_json::from_value(seat).unwrap());
        let mut at = |order_sequence| {
            let keeper = KeeperStatus {
                phase: "Running".into(),
                runs_with: Some(OLD),
                order_sequence,
                ..KeeperStatus::default()
            };
            member.status =
                Some(EtcdMemberStatus { keeper: Some(keeper), ..EtcdMemberStatus::default() });
            view(&member, &NEW, &KeeperBinary::Current)
        };
        assert_eq!((at(4), at(5)), (RunsWith::UnderWay, RunsWith::Outdated));
    }

    #[test]
    fn what_runs_counts_unless_a_restart_is_ordered_and_not_done_with() {
        use RunsWith::{Current, Outdated, UnderWay, Unknown};
        for restart in [None, Some("done")] {
            assert_eq!(seen(Some(NEW), restart, "Running", Some(NEW)), Current);
            assert_eq!(seen(Some(OLD), restart, "Running", Some(OLD)), Outdated);
            // Called off, or set back meanwhile.
            assert_eq!(seen(Some(NEW), restart, "Running", Some(OLD)), Outdated);
            // An order from before there were settings.
            assert_eq!(seen(None, restart, "Running", Some(OLD)), Outdated);
        }
        for runs in [OLD, NEW] {
            assert_eq!(seen(Some(NEW), Some("open"), "Running", Some(runs.clone())), UnderWay);
            assert_eq!(seen(Some(OLD), Some("open"), "Draining", Some(runs)), UnderWay);
        }
        assert_eq!(seen(Some(NEW), Some("open"), "Waiting", None), Current);
        assert_eq!(seen(Some(OLD), Some("open"), "Waiting", None), Outdated);
        // A keeper from before it said so restarted for each change.
        assert_eq!(seen(Some(OLD), None, "Running", None), Unknown);
        assert_eq!(seen(Some(NEW), None, "Running", None), Current);
    }
}
