//! Orders and repeats the attempts to create the objects of a plan.
//!
//! An object may be refused until another one works: a custom resource needs its CRD, and a webhook
//! needs its Deployment. So the objects are tried in rounds, and a transient failure postpones the
//! rest of that kind to the next round. The rounds end when no object is left, or when none has
//! come back for [`RETRY_TIMEOUT`].
//!
//! Once an object of a kind has come back in a round, the others of that kind go in batches.

use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::time::Duration;

use etcd_operator_command::output::{errln, say};
use etcd_operator_command::progress::Follower;
use etcd_operator_undo::Object;
use etcd_operator_undo::object::{CLAIM, STATEFUL_SET, owners};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use kube::Client;

use super::CONCURRENT_WRITES;
use super::create::{Creator, Failure, Outcome, SetOwners};
use super::plan::{Action, Step};

/// How long a webhook or a CRD that is coming back may take to work.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the objects in flight may take after a signal. Some need several requests to be complete.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);
const NEEDS_ANOTHER: &str = "a claim or a volume that it needs is missing";
/// Progress is printed after this number of objects.
const PROGRESS_STEP: usize = 500;

/// Creates the objects until `signal` resolves, and prints what goes wrong. `from_flag` is the user's
/// `--from`, to repeat in printed commands.
pub(super) async fn create_all(
    client: &Client,
    plan: &[Step],
    from_flag: &str,
    signal: impl Future<Output = ()>,
) -> Outcome {
    let creator = Creator::new(client, plan, from_flag);
    let mut queue = Queue::new(plan);
    let is_stopping = Cell::new(false);
    let is_interrupted = {
        let mut rounds = pin!(queue.run(&creator, &is_stopping));
        tokio::select! {
            () = &mut rounds => false,
            () = signal => {
                errln!("Stopping. Run the same command again to bring back the rest.");
                is_stopping.set(true);
                let _ = tokio::time::timeout(FINISH_TIMEOUT, rounds).await;
                true
            }
        }
    };
    let failed = queue.absent.len();
    if !is_interrupted {
        for (object, why) in queue.into_failures(plan) {
            say!("{object}: not created: {why}");
        }
    }
    Outcome { failed, is_interrupted, ..creator.set_remaining_owners().await }
}

struct Queue<'a> {
    /// The steps of the next round.
    open: Vec<&'a Step>,
    /// The former UIDs of the objects that are not back yet.
    absent: HashSet<&'a str>,
    total: usize,
    /// The objects that are given up, each with the reason.
    failures: Vec<(&'a Object, String)>,
    /// The last transient error of each kind.
    last_errors: HashMap<String, String>,
    /// Its timeout starts again with each object that comes back.
    follower: Follower,
}

/// What one round has found out.
#[derive(Default)]
struct Round<'a> {
    /// The steps that have failed in a way that may end.
    refused: Vec<&'a Step>,
    /// Each failed call of a webhook takes its whole timeout, so these kinds wait for the next round.
    blocked_kinds: HashSet<String>,
    /// The kinds of which an object has come back.
    working_kinds: HashSet<String>,
}

impl Round<'_> {
    fn is_blocked(&self, object: &Object) -> bool {
        self.blocked_kinds.contains(&object.resource.singular())
    }

    /// Whether an object can be created at the same time as a batch.
    fn may_join(&self, object: &Object, batch: &[&Step]) -> bool {
        let kind = object.resource.singular();
        let is_independent_of = |other: &&Step| {
            other.object.is(&kind) && owners(&object.value).all(|uid| uid != other.object.uid())
        };
        self.working_kinds.contains(&kind)
            && batch.len() < CONCURRENT_WRITES
            && batch.iter().all(is_independent_of)
    }
}

impl<'a> Queue<'a> {
    fn new(plan: &'a [Step]) -> Self {
        let open = Vec::from_iter(plan.iter().filter(|step| step.action.creates()));
        Self {
            absent: open.iter().map(|step| step.object.uid()).collect(),
            total: open.len(),
            open,
            failures: Vec::new(),
            last_errors: HashMap::new(),
            follower: new_follower(),
        }
    }

    fn done(&self) -> usize {
        self.total - self.absent.len()
    }

    async fn run(&mut self, creator: &Creator<'a>, is_stopping: &Cell<bool>) {
        let replaces_claim = self.open.iter().any(|step| step.action == Action::Replace);
        while !self.open.is_empty() && !is_stopping.get() && self.follower.next_poll().await {
            self.run_round(creator, is_stopping).await;
            // Waiting helps only if an object has come back, or an old claim is about to go.
            if self.done() == 0 && !replaces_claim {
                break;
            }
        }
    }

    async fn run_round(&mut self, creator: &Creator<'a>, is_stopping: &Cell<bool>) {
        let mut round = Round::default();
        let mut batch: Vec<&Step> = Vec::new();
        for step in std::mem::take(&mut self.open) {
            let object = &step.object;
            if !round.may_join(object, &batch) {
                self.create(creator, std::mem::take(&mut batch), &mut round).await;
            }
            if is_stopping.get() {
                return;
            }
            if object.must_follow(self.failures.iter().map(|(failed, _)| *failed)) {
                self.failures.push((object, NEEDS_ANOTHER.into()));
                continue;
            }
            let postponed = round.refused.iter().chain(&self.open).map(|earlier| &earlier.object);
            if round.is_blocked(object) || object.must_follow(postponed) {
                self.open.push(step);
            } else {
                batch.push(step);
            }
        }
        self.create(creator, batch, &mut round).await;
        // The refused objects go last, so that the next round tries another object of their kind.
        self.open.extend(round.refused);
        // Claims must still follow their volumes, and StatefulSets their claims.
        self.open.sort_by_key(|step| (step.object.is(STATEFUL_SET), step.object.is(CLAIM)));
    }

    /// Tries the objects of a batch at the same time, and then the refused ones alone. The batch itself
    /// may have caused a refusal, such as a conflict on the status of a ResourceQuota.
    async fn create(&mut self, creator: &Creator<'a>, batch: Vec<&'a Step>, round: &mut Round<'a>) {
        let attempt = |&step: &&'a Step| {
            creator.restore(step, self.when_to_set_owners(step)).map(move |result| (step, result))
        };
        let mut attempts: FuturesUnordered<_> = batch.iter().map(attempt).collect();
        let mut refused = Vec::new();
        while let Some((step, result)) = attempts.next().await {
            match result {
                Err(error) if error.is_transient() && batch.len() > 1 => refused.push(step),
                result => self.note(step, result, round),
            }
        }
        for step in refused {
            if round.is_blocked(&step.object) {
                round.refused.push(step);
            } else {
                let result = creator.restore(step, self.when_to_set_owners(step)).await;
                self.note(step, result, round);
            }
        }
    }

    /// An object is not created with an absent owner, so one such owner defers all its references.
    fn when_to_set_owners(&self, step: &Step) -> SetOwners {
        let lacks_owner = owners(&step.object.value).any(|uid| self.absent.contains(uid));
        if lacks_owner { SetOwners::Later } else { SetOwners::Now }
    }

    fn note(&mut self, step: &'a Step, result: Result<(), Failure>, round: &mut Round<'a>) {
        let object = &step.object;
        let kind = object.resource.singular();
        match result {
            Ok(()) => {
                self.mark_done(object);
                round.working_kinds.insert(kind);
            }
            Err(error) if error.is_transient() => {
                self.follower.waiting_for = format!("{object}: {error}");
                self.last_errors.insert(kind.clone(), error.to_string());
                round.blocked_kinds.insert(kind);
                round.refused.push(step);
            }
            Err(error) => self.failures.push((object, error.to_string())),
        }
    }

    fn mark_done(&mut self, object: &Object) {
        self.absent.remove(object.uid());
        self.follower = new_follower();
        if self.done().is_multiple_of(PROGRESS_STEP) {
            errln!("{} of {} are done.", self.done(), self.total);
        }
    }

    /// Gives up the open steps too, in the order of the plan.
    fn into_failures(mut self, plan: &'a [Step]) -> Vec<(&'a Object, String)> {
        let open: HashSet<*const Step> =
            self.open.iter().copied().map(std::ptr::from_ref).collect();
        let is_open = |step: &&Step| open.contains(&std::ptr::from_ref(*step));
        for Step { object, .. } in plan.iter().filter(is_open) {
            let error = self.last_errors.get(&object.resource.singular()).cloned();
            self.failures.push((object, error.unwrap_or_else(|| NEEDS_ANOTHER.into())));
        }
        self.failures
    }
}

fn new_follower() -> Follower {
    Follower::new(RETRY_TIMEOUT).printing(|_, text| errln!("Still waiting: {text}"))
}

#[cfg(test)]
mod tests;
