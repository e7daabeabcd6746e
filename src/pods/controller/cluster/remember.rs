//! Adds a reconcile's observation to what the controller remembers, before any rule runs.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use etcd_operator_plan::{Preparation, Sample, StallTimer};
use etcd_operator_types::Timestamp;

use super::observe::{boot, kubeadm, leader, learners, maintenance, rollout, seats};
use super::view::View;
use crate::context::Context;
use crate::state::ClusterState;

pub(super) fn observation(context: &Context, view: &View, state: &mut ClusterState) {
    let chosen = &mut state.maintenance.repairs.chosen_leader;
    *chosen = leader::chosen(view, chosen.take());
    let ClusterState { health, lifecycle, membership, pivot, .. } = state;
    let (args, now) = (&context.args, view.now);
    pivot.signalled_since = boot::is_signalled(view).then(|| pivot.signalled_since.unwrap_or(now));
    let is_preparing = matches!(rollout::preparation(view, lifecycle), Preparation::Pending { .. });
    lifecycle.preparing_since = is_preparing.then(|| lifecycle.preparing_since.unwrap_or(now));

    // An outage of etcd counts against no member.
    let Ok(reading) = &view.etcd else { return health.note_unknown() };
    health.note(reading, now, args.roll_out.settle);
    health.absences.note(now, args.replace_after, &seats::down_voters(view), &seats::seen(view));
    if let Some(digest) = kubeadm::digest(view, reading) {
        let unchanged = lifecycle.kubeadm_change.filter(|(known, _)| *known == digest);
        lifecycle.kubeadm_change = unchanged.or(Some((digest, now)));
    }

    // The time in which this replica cannot act counts against no learner.
    if !context.lease.is_held() {
        membership.learners.clear();
        membership.unprepared.clear();
    } else if !maintenance::has_alarm(view) {
        let (timeout, unprepared) = (args.learner_timeout, learners::unprepared(view, membership));
        track(&mut membership.learners, learners::samples(view, health), now, timeout);
        track(&mut membership.unprepared, unprepared, now, timeout);
    }
}

fn track<K: Eq + Hash>(
    known: &mut HashMap<K, StallTimer>,
    seen: HashMap<K, Sample>,
    now: Timestamp,
    timeout: Duration,
) {
    known.retain(|key, _| seen.contains_key(key));
    for (key, sample) in seen {
        known
            .entry(key)
            .and_modify(|progress| progress.note(now, sample, timeout))
            .or_insert_with(|| StallTimer::begin(now, sample));
    }
}
