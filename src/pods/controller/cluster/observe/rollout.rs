//! The members' settings, pods and versions, as the inputs of the rollout rules.

use etcd_operator_api::member::{EtcdMember, Pod, RestartSpec, RollOut, RunSpec, Seat, Settings};
use etcd_operator_plan::rollout::pod::{MemberHealth, PodOrder, PodReport, PodRollOut};
use etcd_operator_plan::rollout::preparation::{
    ImageChange, ImageCheck, Outdated, SNAPSHOT_LOST_AFTER, SnapshotRequest,
};
use etcd_operator_plan::rollout::settings::{MemberSettings, RestartRequest};
use etcd_operator_plan::rollout::version::{self, MemberVersion};
use etcd_operator_plan::{Downgrade, KeeperBinary, Preparation, RunsWith};
use etcd_operator_types::{EtcdVersion, KeeperPhase, MinorVersion, Timestamp};

use crate::cluster::view::View;
use crate::cluster::{desired, validate};
use crate::mode::is_adopted;
use crate::objects::{MemberExt as _, Request};
use crate::state::{Lifecycle, Listed};

/// What identifies a request to replace a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PodRequest {
    pub(crate) id: String,
    /// Whether etcd may be restarted even if the others are no quorum.
    pub(crate) overruled: bool,
}

pub(crate) type SeatPod = PodOrder<Pod, PodRequest>;

pub(crate) fn settings(member: &EtcdMember, binary: &KeeperBinary) -> MemberSettings<Settings> {
    let order = member.order();
    let in_use =
        member.status.as_ref().map(|status| status.certificates_in_use).unwrap_or_default();
    // kubeadm's CA file is the administrator's, who also decides when a removal is safe.
    let follows_removal = !is_adopted(&member.spec);
    MemberSettings {
        ordered: desired::ordered_settings(member),
        running: desired::running_settings(member),
        has_old_ca: in_use.ca_renewed || in_use.ca_removed && follows_removal,
        restart: match order.and_then(|order| order.restart.as_ref()) {
            None => RestartRequest::None,
            Some(_) if open_restart(member).is_some() => RestartRequest::Open,
            Some(_) => RestartRequest::Done,
        },
        is_order_read: order.is_none_or(|order| member.known_order().sequence >= order.sequence),
        is_etcd_running: member.is_etcd_running(),
        is_keeper_current: *binary == KeeperBinary::Current,
    }
}

fn open_restart(member: &EtcdMember) -> Option<&RestartSpec> {
    member.order()?.restart.as_ref().filter(|restart| !member.has_finished(&restart.id))
}

pub(crate) fn pod_order(seat: &Seat) -> SeatPod {
    let roll_out = |RollOut { id, overruled, before, cancelled }| PodRollOut {
        request: PodRequest { id, overruled },
        previous: before,
        is_cancelled: cancelled,
    };
    PodOrder {
        pod: seat.pod.clone(),
        roll_out: seat.roll_out.clone().map(roll_out),
        rolled_back: seat.rolled_back.clone(),
    }
}

/// Returns `None` if the pod does not follow the seat.
pub(crate) fn pod_report(view: &View, member: &EtcdMember) -> Option<PodReport<Pod>> {
    let (status, seat) = (member.pod_status()?, owned_seat(view, member)?);
    Some(PodReport {
        pod: status.pod.clone(),
        is_running: status.runs,
        is_stale: member.status.as_ref()?.observed_generation < member.metadata.generation,
        has_rolled_back: seat
            .roll_out
            .as_ref()
            .is_some_and(|roll_out| status.rolled_back.as_ref() == Some(&roll_out.id)),
    })
}

fn owned_seat<'a>(view: &View, member: &'a EtcdMember) -> Option<&'a Seat> {
    member.spec.seat.as_ref().filter(|_| view.mode.owns_pod && !is_adopted(&member.spec))
}

pub(super) fn pod_runs_with(view: &View, member: &EtcdMember) -> RunsWith {
    let Some(seat) = owned_seat(view, member) else { return RunsWith::Current };
    pod_order(seat).runs_with(pod_report(view, member).as_ref(), &desired::pod(view))
}

/// Whether every member has the spec's pod.
pub(crate) fn is_rolled_out(view: &View) -> bool {
    view.seats().into_iter().all(|member| pod_runs_with(view, member) == RunsWith::Current)
}

/// When the restart or the replacement that has not been carried out yet was requested.
pub(super) fn restart_ordered_at(view: &View, member: &EtcdMember) -> Option<Timestamp> {
    let of_pod = || {
        let order = pod_order(member.spec.seat.as_ref()?);
        Request::Pod.issued_at(&order.pending(&pod_report(view, member)?)?.id)
    };
    open_restart(member).and_then(|restart| Request::Restart.issued_at(&restart.id)).or_else(of_pod)
}

/// When the pod whose manifest is in place was requested.
pub(super) fn replaced_at(view: &View, member: &EtcdMember) -> Option<Timestamp> {
    let order = pod_order(member.spec.seat.as_ref()?);
    Request::Pod.issued_at(&order.applied(&pod_report(view, member)?)?.id)
}

pub(super) fn may_roll_back(view: &View, member: &EtcdMember) -> bool {
    let minor = |pod: &Pod| Some(EtcdVersion::of_image(&pod.image)?.minor());
    let minors =
        |seat: &Seat| minor(seat.roll_out.as_ref()?.before.as_ref()?).zip(minor(&seat.pod));
    member.spec.seat.as_ref().and_then(minors).is_some_and(|(previous, current)| {
        let mut others = versions(view);
        others.retain(|other| Some(other.id) != member.member_id());
        version::may_roll_back(previous, current, &others)
    })
}

pub(crate) fn health(view: &View, member: &EtcdMember) -> MemberHealth {
    let roll_out = member.spec.seat.as_ref().and_then(|seat| seat.roll_out.as_ref());
    let id = member.member_id().map(|id| id.to_string());
    let recorded = view.status.member_states.iter().find(|state| Some(&state.id) == id.as_ref());
    let since = recorded.and_then(|state| Timestamp::parse(&state.last_transition_time));
    let was_healthy = recorded.is_some_and(|state| state.healthy);
    MemberHealth {
        is_waiting: member.order().is_some_and(|order| order.run == RunSpec::Wait),
        is_running: member.keeper_phase() == Some(KeeperPhase::Running),
        is_healthy: view.is_healthy(member),
        healthy_since: since.filter(|_| was_healthy),
        unhealthy_since: since.filter(|_| !was_healthy),
        requested_at: roll_out.and_then(|roll_out| Request::Pod.issued_at(&roll_out.id)),
        may_roll_back: may_roll_back(view, member),
    }
}

fn responds(view: &View, member: &EtcdMember) -> bool {
    view.by_member_id(member).is_some_and(Listed::responds)
}

pub(crate) fn versions(view: &View) -> Vec<MemberVersion> {
    let minor = |text: &str| EtcdVersion::parse(text).map(|version| version.minor());
    let versions = view.statuses().map(|status| MemberVersion {
        id: status.member_id,
        binary: EtcdVersion::parse(&status.version),
        storage: minor(&status.storage_version),
        downgrade: status.downgrade.as_deref().and_then(minor),
    });
    versions.collect()
}

pub(crate) fn wanted_minor(view: &View) -> Option<MinorVersion> {
    EtcdVersion::parse(view.cluster.spec.plain_version()).map(|version| version.minor())
}

pub(super) fn downgrade(view: &View) -> Downgrade {
    let wanted = wanted_minor(view).filter(|_| view.mode.owns_pod);
    wanted.map_or(Downgrade::None, |wanted| version::downgrade(wanted, &versions(view)))
}

/// Why the spec's pod must not be rolled out.
pub(super) fn pod_conflict(view: &View) -> Option<String> {
    if is_rolled_out(view) {
        return None;
    }
    // A member that does not respond runs what its manifest has.
    let silent = view
        .seats()
        .into_iter()
        .filter(|member| member.member_id().is_some() && !responds(view, member));
    let of_images =
        silent.filter_map(|member| EtcdVersion::of_image(&member.pod_status()?.pod.image));
    let running: Vec<EtcdVersion> =
        versions(view).into_iter().filter_map(|member| member.binary).chain(of_images).collect();
    // The kubelet could start the old pod from a copy of its manifest, and the rollout would hang.
    let duplicate = || view.seats().into_iter().find_map(duplicate_manifest);
    let invalid = validate::pod_error(view).map(|error| error.to_string());
    invalid
        .or_else(duplicate)
        .or_else(|| version::skew(&running, view.cluster.spec.plain_version()))
}

pub(crate) fn duplicate_manifest(member: &EtcdMember) -> Option<String> {
    let status = member.status.as_ref().filter(|status| !status.duplicate_manifest.is_empty())?;
    Some(format!("agent on {}: {}", member.spec.node_name, status.duplicate_manifest))
}

/// Describes the failure, if the spec still wants a pod that was rolled back.
pub(crate) fn rolled_back(view: &View) -> Option<String> {
    let wanted = desired::pod(view);
    let has_failed = |member: &&EtcdMember| {
        member.spec.seat.as_ref().is_some_and(|seat| seat.rolled_back.as_ref() == Some(&wanted))
    };
    let node = &view.seats().into_iter().find(has_failed)?.spec.node_name;
    Some(format!(
        "etcd on {node} failed to start with {} and the pod settings in the spec, and was rolled \
         back; the rollout is stopped: check the pod's log, then correct spec.version, \
         spec.repository or spec.pod; to retry unchanged, revert the spec and apply the change \
         again",
        wanted.image
    ))
}

pub(crate) fn image_change<'a>(
    view: &'a View,
    state: &Lifecycle,
    image: &'a str,
    members: &'a [MemberVersion],
) -> ImageChange<'a> {
    let outdated = |member: &'a EtcdMember| {
        let current = &member.pod_status().filter(|status| status.pod.image != image)?.pod.image;
        let check =
            member.status.as_ref()?.image_check.as_ref().filter(|check| check.image == image);
        Some(Outdated {
            node: &member.spec.node_name,
            image: current,
            responds: responds(view, member),
            is_check_requested: member.spec.seat.as_ref()?.check_image.as_deref() == Some(image),
            check: check.map(|check| ImageCheck {
                version: &check.version,
                message: &check.message,
                reads_log: check.reads_log,
            }),
        })
    };
    ImageChange {
        cluster: view.cluster.metadata.name.as_deref().unwrap_or_default(),
        image,
        version: view.cluster.spec.plain_version(),
        outdated: view.seats().into_iter().filter_map(outdated).collect(),
        members,
        snapshot: view.seats().into_iter().find_map(|member| snapshot_request(view, member)),
        pending_since: state.preparing_since.unwrap_or(view.now),
    }
}

/// A short outage does not void a request, because each new one copies the whole database.
fn snapshot_request<'a>(view: &View, member: &'a EtcdMember) -> Option<SnapshotRequest<'a>> {
    let id = member.spec.seat.as_ref()?.snapshot.as_ref()?;
    let (health, status) = (health(view, member), member.status.as_ref());
    let is_lost = !health.is_healthy
        && health.unhealthy_since.is_some_and(|since| view.now.since(since) > SNAPSHOT_LOST_AFTER);
    (!is_lost).then(|| SnapshotRequest {
        node: &member.spec.node_name,
        is_taken: status
            .and_then(|status| status.snapshot.as_ref())
            .is_some_and(|taken| taken.id == *id),
        problem: status.map_or("", |status| &status.problem_message),
    })
}

pub(crate) fn preparation(view: &View, state: &Lifecycle) -> Preparation {
    if !view.mode.owns_pod {
        return Preparation::Ready;
    }
    image_change(view, state, &desired::pod(view).image, &versions(view)).preparation()
}
