//! `undelete`: reads deleted objects from the past, and creates them through the live API.
//!
//! Their bytes are never put back into etcd. That would skip admission and the allocation of
//! addresses, and the garbage collector would delete the dependents of the owners that it saw go.
//!
//! The steps: `live` saves the volumes that are about to go, and waits for deletions under way. `read`
//! gets the objects from the past, `doubts` says what a gap may hide, and `plan` compares the objects with
//! the cluster. After the user's consent, `queue` orders the attempts that `create` makes. `report` and `left_out` print the results.

mod create;
mod doubts;
mod left_out;
mod live;
mod plan;
mod queue;
mod read;
mod report;

use std::pin::pin;

use clap::Args;
use etcd_operator_backup::history::Moment;
use etcd_operator_client::process::shutdown_signal;
use etcd_operator_command::moment::parse_moment;
use etcd_operator_command::output::{ask, confirm, count, errln, say};
use etcd_operator_past::Span;
use etcd_operator_types::json::text;
use etcd_operator_undo::{Query, Resource};

use self::plan::Step;
use self::read::{Found, Search};
use super::error::KubectlError;
use super::past::resources::discover;
use super::past::target::{Objects, TimeSpan};
use super::past::{Place, SourceFlags, failed};
use super::session::Session;
use super::verdict::Verdict;

/// The most objects that one message lists by name.
const FEW: usize = 5;
const CONCURRENT_READS: usize = 8;
/// Enough to hide the round trips and etcd's syncs, and few enough to leave the API server to others.
const CONCURRENT_WRITES: usize = 16;

#[derive(Args)]
pub(crate) struct Undelete {
    #[command(flatten)]
    objects: Objects,
    /// Bring back what was deleted from this moment on, as for `at`. Default: the last deletion.
    #[arg(long, value_name = "MOMENT", value_parser = parse_moment)]
    since: Option<Moment>,
    /// Bring back what was deleted up to this moment.
    #[arg(long, value_name = "MOMENT", value_parser = parse_moment, requires = "since")]
    until: Option<Moment>,
    /// Take the objects from this moment. Default: each from just before its own deletion.
    #[arg(long, value_name = "MOMENT", value_parser = parse_moment, conflicts_with = "since")]
    to: Option<Moment>,
    #[command(flatten)]
    source: SourceFlags,
    /// Only show the plan.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short, conflicts_with = "dry_run")]
    yes: bool,
}

impl Undelete {
    pub(crate) async fn run(self, session: &Session) -> Result<Verdict, KubectlError> {
        let mut found = self.find(session).await?;
        // The search has installed signal handlers, so a signal no longer ends the process by itself.
        let mut signal = pin!(shutdown_signal());
        let planned = async {
            let steps = self.plan(session, &mut found).await?;
            self.is_confirmed(&steps).await.map(|is_confirmed| (steps, is_confirmed))
        };
        let (steps, is_confirmed) = tokio::select! {
            biased;
            () = &mut signal => return Err(KubectlError::Interrupted),
            planned = planned => planned?,
        };
        if !is_confirmed {
            return Ok(report::result(&steps, &found, None));
        }
        let client = session.client();
        let outcome = queue::create_all(&client, &steps, &self.source.repeated(), signal).await;
        let is_interrupted = outcome.is_interrupted;
        let verdict = report::result(&steps, &found, Some(outcome));
        if is_interrupted { Err(KubectlError::Interrupted) } else { Ok(verdict) }
    }

    /// Compares the objects with the cluster, and prints the plan.
    async fn plan(&self, session: &Session, found: &mut Found) -> Result<Vec<Step>, KubectlError> {
        let client = session.client();
        let from_flag = self.source.repeated();
        let explain = |error| session.explain("objects", error);
        let objects = std::mem::take(&mut found.objects);
        let steps =
            plan::plan(&client, objects, &found.needed, &from_flag).await.map_err(explain)?;
        report::plan(&steps, &found.unavailable);
        // Name what is left out before asking. The user may prefer a command that includes it,
        // before a controller that comes back creates an empty claim or Secret in its place.
        let left_out = std::mem::take(&mut found.left_out);
        found.left_out = left_out.still_missing(&client).await.map_err(explain)?;
        found.left_out.print(&from_flag);
        found.doubts.describe(&found.answer, &from_flag).iter().for_each(|doubt| say!("{doubt}"));
        Ok(steps)
    }

    /// Lets the deletions end that are under way, and reads their objects. Fails if there are none.
    async fn find(&self, session: &Session) -> Result<Found, KubectlError> {
        let client = session.client();
        let from_flag = self.source.repeated();
        let explain = |error| session.explain("objects", error);
        let served = discover(&client).await.map_err(explain)?;
        let time_span = if self.since.is_some() { TimeSpan::Given } else { TimeSpan::Omitted };
        let patterns = self.objects.patterns(session, &served, time_span).await?;
        let mut query =
            Query { prefix: String::new(), patterns, selector: self.objects.selector() };

        self.save_volumes(session, &served, &query).await?;
        let existing = live::settle(&client, &served, &query).await.map_err(explain)?;
        // The deletion may have reached more claims meanwhile.
        if !self.dry_run {
            self.save_volumes(session, &served, &query).await?;
        }

        let end = self.to.or(self.until).unwrap_or(Moment::Latest);
        let place = Place::find(session, end, &self.source).await?;
        query.prefix = place.prefix();
        let span = match self.since {
            Some(since) => Span::Between(since, end),
            None if self.to.is_some() || place.is_snapshot() => Span::At(end),
            None => Span::Last { from_oldest: false },
        };
        let is_from_files = self.objects.are_in_files();
        let search = Search { query: &query, span, existing: &existing, is_from_files };
        let mut found = search.run(session, &place).await?;

        report::deletions(search, &found, &from_flag);
        let has_missed = found.named.is_empty() || !found.unmatched.is_empty();
        if found.is_cut || found.is_in_doubt() || has_missed && matches!(span, Span::Last { .. }) {
            place.tell_what_was_not_searched();
        }
        if found.named.is_empty() {
            return Err(failed(report::nothing_found(search, &found, &from_flag)));
        }
        found.unavailable.extend(report::unmatched(span, &found));
        Ok(found)
    }

    /// Asks for consent. Returns false for a dry run, or if there is nothing to create.
    async fn is_confirmed(&self, steps: &[Step]) -> Result<bool, KubectlError> {
        let planned = steps.iter().filter(|step| step.action.creates()).count();
        if planned == 0 || self.dry_run {
            return Ok(false);
        }
        if !self.yes && !ask(format!("Create {}?", count(planned, "object"))).await {
            return Err(failed(
                "the plan was not confirmed, so nothing was created; --yes confirms it",
            ));
        }
        Ok(true)
    }

    /// Sets the reclaim policy of the endangered volumes to `Retain`, after asking. This precedes
    /// the search, because a terminating claim takes its volume as soon as its last pod ends.
    async fn save_volumes(
        &self,
        session: &Session,
        served: &[Resource],
        query: &Query,
    ) -> Result<(), KubectlError> {
        let client = session.client();
        let explain = |error| session.explain("persistentvolumes", error);
        let volumes = live::endangered(&client, served, query).await.map_err(explain)?;
        for volume in &volumes {
            let name = text(volume, "/metadata/name");
            let claim = live::claim_of(volume);
            errln!("Volume {name} will be deleted with its data, once {claim} is gone.");
        }
        if volumes.is_empty() || self.dry_run {
            return Ok(());
        }
        if !self.yes && !confirm("Set the reclaim policy to Retain now?") {
            return Err(failed(
                "nothing was changed, and the data is still in danger; --yes saves it",
            ));
        }
        for volume in &volumes {
            live::retain(&client, volume).await.map_err(explain)?;
        }
        Ok(())
    }
}
