//! Tells routine deletions from the others, and groups those into bursts.
//!
//! etcd does not record who has deleted an object, so time stands in for that: deletions with
//! pauses of at most 10 seconds are one *burst*, which may be one accident. A deletion that another
//! has caused is classified like its cause, however late it comes. A *routine* deletion is part of
//! the cluster's normal work, and neither joins nor prolongs a burst.
//!
//! ```text
//! 10:00:00  deployment/web               burst 1
//! 10:00:04  service/web                  burst 1
//! 10:00:12  an Event                     routine
//! 10:00:20  configmap/other              burst 2
//! 10:00:40  the ReplicaSet of web        burst 1, because its owner is
//! ```
//!
//! `history` lists each burst as one event, and hides routine deletions. `undelete` without a name
//! or a time takes the last burst that matches, and leaves routine deletions out.

use std::collections::{HashMap, HashSet};

use etcd_operator_types::Timestamp;

use crate::cause::causes;
use crate::change::{Burst, Deletion, are_close};

/// Sorts the deletions, and gives each its burst, unless it is routine.
pub fn classify(all: &mut [Deletion]) {
    all.sort_by_key(|deletion| deletion.began);
    let mut grouping = Grouping::default();
    for (deletion, causes) in all.iter().zip(causes(all)) {
        grouping.add(deletion, &causes);
    }
    grouping.add_controlled_objects(all);

    let bursts: Vec<Burst> = grouping.groups.iter().map(|group| group.burst).collect();
    let verdicts = grouping.verdicts;
    for (deletion, verdict) in all.iter_mut().zip(verdicts) {
        deletion.root = verdict.root;
        deletion.burst = match verdict.class {
            Class::InGroup(group) => bursts.get(group).copied(),
            Class::Routine | Class::Controlled => None,
        };
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Class {
    /// It is part of the cluster's normal work.
    Routine,
    /// Either the object's controller has deleted it, or an accident such as `delete --all`.
    Controlled,
    /// It belongs to the group with this index.
    InGroup(usize),
}

#[derive(Clone, Copy)]
struct Verdict {
    class: Class,
    /// The index of the deletion from which it has inherited the class.
    root: Option<usize>,
}

#[derive(Default)]
struct Grouping<'a> {
    groups: Vec<Group<'a>>,
    /// One for each deletion so far.
    verdicts: Vec<Verdict>,
    /// For each Helm release, by namespace and name: the deletion of Helm's own Secret with which
    /// the uninstallation began, and the index of its group.
    uninstallations: HashMap<(&'a str, &'a str), (&'a Deletion, usize)>,
}

impl<'a> Grouping<'a> {
    fn add(&mut self, deletion: &'a Deletion, causes: &[usize]) {
        let verdict = match self.inherited(causes) {
            _ if deletion.key.is_transient() => Verdict { class: Class::Routine, root: None },
            Some(verdict) => verdict,
            None => Verdict { class: self.own_class(deletion), root: None },
        };
        self.verdicts.push(verdict);

        let Class::InGroup(index) = verdict.class else { return };
        let Some(group) = self.groups.get_mut(index) else { return };
        group.last_time = deletion.time;
        if verdict.root.is_none() {
            group.cover(deletion);
            group.namespaces.insert(&deletion.key.namespace);
            group.resources.insert(&deletion.key.resource);
        }
        if let Some(release) = deletion.stored_helm_release()
            && deletion.ended != Some(deletion.began)
        {
            self.uninstallations.insert(release, (deletion, index));
        }
    }

    /// The verdict that a deletion inherits from its causes. If one cause is in a burst and another
    /// is routine, the burst wins.
    fn inherited(&self, causes: &[usize]) -> Option<Verdict> {
        let of_cause = |cause: &usize| {
            let verdict = self.verdicts.get(*cause)?;
            Some(Verdict { class: verdict.class, root: verdict.root.or(Some(*cause)) })
        };
        let verdicts = || causes.iter().filter_map(of_cause);
        let accident = verdicts().find(|verdict| matches!(verdict.class, Class::InGroup(_)));
        accident.or_else(|| verdicts().find(|verdict| verdict.class == Class::Routine))
    }

    /// The class of a deletion that inherits none. It starts a group if it needs one.
    fn own_class(&mut self, deletion: &'a Deletion) -> Class {
        if let Some(release) = deletion.stored_helm_release()
            && let Some((first_record, group)) = self.uninstallations.get(&release)
            && first_record.was_under_way_at(deletion.began)
        {
            return Class::InGroup(*group);
        }
        let is_maintained = deletion.meta.as_ref().is_some_and(|meta| meta.is_maintained);
        if deletion.is_churn || is_maintained || is_deleted_by_kubernetes(deletion) {
            return Class::Routine;
        }
        if is_controlled(deletion) {
            return Class::Controlled;
        }
        if self.groups.last().is_none_or(|group| !are_close(group.last_time, deletion.time)) {
            self.groups.push(Group::starting_with(deletion));
        }
        Class::InGroup(self.groups.len() - 1)
    }

    /// Adds each deletion of an object with a controller to the group before or after it, if the
    /// same command may have made both. Such a deletion does not extend the group's time, or an
    /// operator's steady work would join all groups into one.
    fn add_controlled_objects(&mut self, all: &[Deletion]) {
        for (deletion, verdict) in all.iter().zip(&mut self.verdicts) {
            if verdict.class != Class::Controlled {
                continue;
            }
            let next = self.groups.partition_point(|group| group.began <= deletion.began);
            let mut neighbours =
                self.groups.iter_mut().enumerate().take(next + 1).skip(next.saturating_sub(1));
            if let Some((index, group)) =
                neighbours.find(|(_, group)| group.may_have_taken(deletion))
            {
                group.cover(deletion);
                verdict.class = Class::InGroup(index);
            }
        }
    }
}

/// A burst while it is collected.
struct Group<'a> {
    burst: Burst,
    began: i64,
    first_time: Option<Timestamp>,
    last_time: Option<Timestamp>,
    /// The namespaces in which a client has deleted objects.
    namespaces: HashSet<&'a str>,
    /// The resources of those objects.
    resources: HashSet<&'a str>,
}

impl Group<'_> {
    fn starting_with(deletion: &Deletion) -> Self {
        Self {
            burst: Burst { first: deletion.listed_at(), last: deletion.listed_at() },
            began: deletion.began,
            first_time: deletion.time,
            last_time: deletion.time,
            namespaces: HashSet::new(),
            resources: HashSet::new(),
        }
    }

    fn cover(&mut self, deletion: &Deletion) {
        self.burst.first = self.burst.first.min(deletion.listed_at());
        self.burst.last = self.burst.last.max(deletion.listed_at());
    }

    /// Whether the command behind this group may have made the deletion too: it happened at the
    /// same time, and shares a namespace or a resource with the group, or is of a namespace or a
    /// CRD.
    fn may_have_taken(&self, Deletion { key, time, .. }: &Deletion) -> bool {
        let is_simultaneous = are_close(*time, self.first_time)
            || are_close(*time, self.last_time)
            || (self.first_time..=self.last_time).contains(time);
        let is_alike = self.namespaces.contains(key.namespace.as_str())
            || self.resources.contains(key.resource.as_str())
            || key.is_container();
        is_simultaneous && is_alike
    }
}

/// Whether Kubernetes itself deletes such objects all the time.
fn is_deleted_by_kubernetes(Deletion { key, meta, .. }: &Deletion) -> bool {
    meta.as_ref().is_some_and(|meta| meta.expires || meta.has_controller && key.is_replaceable())
        || key.is("secrets") && key.name.starts_with("bootstrap-token-")
}

/// Whether a controller, or Helm, deletes the object when it no longer needs it.
fn is_controlled(deletion: &Deletion) -> bool {
    deletion.is_superseded
        || deletion.key.is("endpoints")
        || deletion.meta.as_ref().is_some_and(|meta| meta.has_controller)
}
