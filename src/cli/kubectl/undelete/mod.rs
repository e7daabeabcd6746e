//! `undelete`: reads deleted objects from the past, and creates them through the live API.
//!
//! Their bytes are never put back into etcd. That would skip admission and the allocation of
//! addresses, and the garbage collector would delete the dependents of the owners that it saw go.

mod create;
mod object;
mod plan;
mod select;

use std::ops::ControlFlow::{self, Break, Continue};

use clap::Args;
use etcd_operator_backup::history::{Change, Moment, Question, local_zone};
use serde_json::Value;

use self::plan::{Action, Step};
use self::select::Selected;
use super::error::KubectlError;
use super::past::resources::text;
use super::past::target::{Target, TargetArgs};
use super::past::{Interrupt, Past, Place};
use super::session::Session;
use super::verdict::Verdict;
use crate::identity::IdentityFlag;
use crate::output::{confirm, count, errln, print, say, table};
use crate::snapshot::parse_moment;

const OPTIONS: (&str, Interrupt) = ("default", Interrupt::Ends);
/// A revision that every snapshot precedes.
const NEWEST: i64 = i64::MAX;

#[derive(Args)]
pub(super) struct Undelete {
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    identity: IdentityFlag,
    /// Take the objects from this moment, as for `at`. Default: just before the last deletion.
    #[arg(long, value_name = "MOMENT", value_parser = parse_moment)]
    to: Option<Moment>,
    /// Only show the plan.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short, conflicts_with = "dry_run")]
    yes: bool,
}

impl Undelete {
    pub(super) async fn run(self, session: &Session) -> Result<Verdict, KubectlError> {
        let target = self.target.resolve(session).await?;
        let client = session.client();
        // The history has the deletion only once it is complete.
        let path = target.resource.path_of(&target.namespace, &target.name);
        let live =
            plan::settled(&client, &path).await.map_err(|it| session.explain("objects", it))?;
        if live.as_ref().is_some_and(object::is_terminating) && !target.is_release {
            let why = "is still being deleted; see its finalizers, and try again once it is gone";
            return Err(KubectlError::Past(format!("{target} {why}")));
        }
        let selected = self.read(session, &target).await?;
        let steps = plan::plan(&client, selected.objects)
            .await
            .map_err(|it| session.explain("objects", it))?;
        show(&steps, &selected.unreadable);
        let missing = steps.iter().filter(|step| step.action == Action::Create).count();
        let lost = steps.iter().filter(|step| matches!(step.action, Action::Lost(_))).count();
        let mut failed = lost + selected.unreadable.len();
        if missing == 0 || self.dry_run {
            say!("Nothing was changed.");
        } else if self.yes || confirm(&format!("Create {}?", count(missing, "object"))) {
            let not_created = create::all(&client, &steps).await;
            say!("Brought back {}.", count(missing - not_created, "object"));
            if not_created > 0 {
                say!(
                    "{} could not be created. Run this again once the cause is gone.",
                    count(not_created, "object")
                );
            }
            failed += not_created;
        } else {
            return Err(KubectlError::Past(
                "nothing was changed: the plan was not confirmed; --yes confirms it".into(),
            ));
        }
        Ok(if failed == 0 { Verdict::Healthy } else { Verdict::Unhealthy })
    }

    async fn read(&self, session: &Session, target: &Target) -> Result<Selected, KubectlError> {
        let moment = match self.to {
            Some(moment) => moment,
            None => match self.search(session, target).await {
                Ok(Ok(selected)) => return Ok(selected),
                Ok(Err(moment)) => moment,
                Err(KubectlError::Past(why)) => {
                    return Err(KubectlError::Past(format!("{target}: {why}")));
                }
                Err(other) => return Err(other),
            },
        };
        let read = async |past: &Past| select::at(past, target, past.answer.last).await;
        Past::with(
            session,
            &Place::find(session, moment, &self.identity).await?,
            Question::At(moment),
            OPTIONS,
            read,
        )
        .await
    }

    /// Finds the objects before the last deletion, or else only that moment.
    async fn search(
        &self,
        session: &Session,
        target: &Target,
    ) -> Result<Result<Selected, Moment>, KubectlError> {
        let mut place = Place::find(session, Moment::Latest, &self.identity).await?;
        place.snapshot_before = Some(NEWEST);
        loop {
            let read = async |past: &Past| {
                Ok(match before_deletion(target, past).await? {
                    Break(revision) if revision >= past.answer.first => {
                        Break(Ok(select::at(past, target, revision).await?))
                    }
                    // Only a slow deletion reaches back further than this database.
                    Break(revision) => Break(Err(Moment::Revision(revision))),
                    Continue(step) => Continue(step),
                })
            };
            let question = Question::Deletion(target.keys(&place.prefix()));
            let step = match Past::with(session, &place, question, OPTIONS, read).await? {
                Break(found) => return Ok(found),
                Continue(step) => step,
            };
            errln!("The deletion began before that snapshot, so an older one is read.");
            // Each attempt costs a pod, so the third starts at the oldest.
            place.snapshot_before = (place.snapshot_before == Some(NEWEST)).then_some(step);
        }
    }
}

/// The last revision before anything of the object was being deleted. If only an older snapshot can
/// tell, the search continues before the earliest step that this one has. Only an API server can
/// read whether an object is being deleted, so the pod cannot know that beforehand.
async fn before_deletion(
    target: &Target,
    past: &Past,
) -> Result<ControlFlow<i64, i64>, KubectlError> {
    let is_uninstalled = |it: &Value| {
        target.is_release && text(it, "/metadata/labels/status").starts_with("uninstall")
    };
    let (mut first, mut was_uninstalled): (Option<&Change>, _) = (None, false);
    for change in past.answer.changes.iter().rev() {
        match target.after(change, past).await? {
            Some(object) if is_uninstalled(&object) => was_uninstalled = true,
            Some(object) if !object::is_terminating(&object) => break,
            Some(_) | None => {}
        }
        first = Some(change);
    }
    if let Some(first) = first.filter(|it| Some(it.revision) <= past.answer.incomplete_until) {
        return Ok(Continue(first.revision));
    }
    // Helm also deletes the oldest revisions of a release that is installed.
    let first = first.filter(|_| was_uninstalled || !target.is_release);
    let first = first.ok_or_else(|| KubectlError::Past("it was not uninstalled by Helm".into()))?;
    let time = first.time.map(|it| format!(" at {}", Moment::Time(it).describe(&local_zone())));
    errln!("{target} was deleted{} (revision {}).", time.unwrap_or_default(), first.revision);
    Ok(Break(first.revision - 1))
}

fn show(steps: &[Step], unreadable: &[String]) {
    let mut rows = vec![["ACTION", "NAMESPACE", "OBJECT", "NOTE"].map(str::to_owned)];
    for Step { object, action } in steps {
        let (action, note) = match action {
            Action::Create => ("create", object.note().to_owned()),
            Action::Keep => ("keep", "it exists, and is not overwritten".into()),
            Action::Lost(why) => ("lost", why.clone()),
        };
        rows.push([action.into(), object.namespace().to_owned(), object.to_string(), note]);
    }
    rows.extend(unreadable.iter().map(|why| ["lost", "", "?", why].map(str::to_owned)));
    print(&table(&rows));
}
