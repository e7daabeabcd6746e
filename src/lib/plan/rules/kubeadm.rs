//! The rules that choose the next change to an etcd that kubeadm has set up, in order.

use super::steps::StepRule::{self, Decides, Defers, PrefersDeferred};
use super::steps::{etcd_unreachable, first_plan, paused, unhealthy_members};
use crate::base::quorum::is_healthy;
use crate::maintenance::{corruption, leader, nospace};
use crate::membership::{evict, replace, scale_up, unmanaged};
use crate::rollout::{keeper_upgrade, restart};
use crate::{HoldReason, Observed, Plan, kubeadm};

const STEP_RULES: [StepRule; 29] = [
    Decides(paused),
    Decides(kubeadm::preflight::before_etcd),
    Decides(etcd_unreachable),
    // Nothing is repaired before the adoption has begun.
    Decides(kubeadm::preflight::plan),
    Decides(corruption::plan),
    Decides(nospace::plan),
    Decides(kubeadm::membership::unseat_removed),
    Decides(kubeadm::preflight::seat_voters),
    Decides(keeper_upgrade::cancel),
    Decides(restart::cancel),
    Decides(kubeadm::membership::remove_deleted),
    Decides(kubeadm::membership::evict_abandoned),
    Decides(kubeadm::membership::await_join),
    Decides(replace::plan),
    Decides(kubeadm::address::follow),
    Decides(kubeadm::membership::before_restore),
    Decides(evict::plan),
    Defers(scale_up::after_pivot, |reason, _| {
        // During a release the members outlive their seats.
        matches!(reason, HoldReason::NotEnoughNodes | HoldReason::UnknownMember)
    }),
    Decides(kubeadm::takeover::in_progress),
    Defers(kubeadm::takeover::failed, |_, _| true),
    Defers(restart::plan, |_, members| members.iter().all(is_healthy)),
    PrefersDeferred(unhealthy_members),
    // From here on, all members are healthy. Defragmentation goes on while kubeadm is awaited.
    Decides(leader::slow_disk),
    Decides(kubeadm::defragment),
    Decides(unmanaged::plan),
    Decides(kubeadm::address::unreachable),
    // These holds must not block a keeper upgrade, which may resolve them.
    Defers(kubeadm::takeover::plan, |reason, _| {
        matches!(reason, HoldReason::AdoptionFailed | HoldReason::AdoptionRefused)
    }),
    Defers(keeper_upgrade::plan, |_, _| true),
    Decides(leader::plan),
];

pub(crate) fn plan(o: &Observed) -> Plan {
    kubeadm::membership::veto(o, first_plan(o, &STEP_RULES))
}
