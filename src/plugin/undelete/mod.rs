//! `undelete`: reads deleted objects from the past, and creates them through the live API.
//!
//! Their bytes are never put back into etcd. That would skip admission and the allocation of
//! addresses, and the garbage collector would delete the dependents of the owners that it saw go.

mod create;
mod live;
mod plan;
mod read;

use std::collections::BTreeSet;

use clap::Args;
use etcd_operator_backup::history::{Moment, Span};
use etcd_operator_command::moment::parse_moment;
use etcd_operator_command::output::{confirm, count, errln, print, say, table};
use etcd_operator_undo::json::text;
use etcd_operator_undo::{Deletion, Kind, Pattern, Query, Resource};
use futures::{StreamExt as _, TryStreamExt as _};

use self::plan::{Action, Step};
use self::read::{Found, Names};
use super::error::KubectlError;
use super::past::resources::{discover, get};
use super::past::target::Objects;
use super::past::{Place, SourceFlags, failed, shown};
use super::session::Session;
use super::verdict::Verdict;

/// So many objects are named in a sentence.
const FEW: usize = 5;
const CONCURRENT_READS: usize = 8;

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
        let (client, from) = (session.client(), self.source.repeated());
        let explain = |error| session.explain("objects", error);
        let served = discover(&client).await.map_err(explain)?;
        let patterns = self.objects.patterns(session, &served, self.since.is_some()).await?;
        let mut query =
            Query { prefix: String::new(), patterns, selector: self.objects.selector() };
        self.save_volumes(session, &served, &query).await?;
        let exists = live::settle(&client, &served, &query).await.map_err(explain)?;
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
        let mut found = read::find(
            session,
            &place,
            &query,
            span,
            &Names { exists: &exists, are_in_files: self.objects.are_in_files() },
        )
        .await?;
        let absence = match span {
            Span::At(_) => "did not exist at that moment".to_owned(),
            Span::Between(..) => "was not deleted in that time, or only as routine".to_owned(),
            Span::Last { .. } => format!("was not deleted since {}", found.start),
        };
        if found.named.is_empty() {
            return Err(failed(nothing_found(&query, &absence, &exists)));
        }
        if !matches!(span, Span::At(_)) {
            found.repeated.retain(|_| query.patterns.iter().any(|it| it.name.is_some()));
            tell_deletions(&found, &from);
        }
        let unmatched = found.unmatched.iter().map(|it| (name_of(it), format!("it {absence}")));
        found.unreadable.extend(Vec::from_iter(unmatched));
        let mut steps = plan::plan(&client, std::mem::take(&mut found.objects), &from)
            .await
            .map_err(explain)?;
        steps.retain(|Step { object, action }| {
            let is_it =
                |it: &Deletion| object.resource.has(&it.key) && object.name() == it.key.name;
            !matches!(action, Action::Keep | Action::Differs(_)) || !found.needed.iter().any(is_it)
        });
        show(&steps, &found.unreadable);

        let number = |is: fn(&Action) -> bool| steps.iter().filter(|it| is(&it.action)).count();
        let planned = number(Action::creates);
        let mut outcome = create::Outcome::default();
        if planned > 0 && !self.dry_run {
            if !self.yes && !confirm(&format!("Create {}?", count(planned, "object"))) {
                return Err(failed(
                    "the plan was not confirmed, so nothing was created; --yes confirms it",
                ));
            }
            outcome = create::all(&client, &steps, &from).await;
        }
        let others = still_missing(session, &found.related).await.map_err(explain)?;
        tell_related(&others, &from);
        let lost = number(|it| matches!(it, Action::Lost(_))) + found.unreadable.len();
        let differing = number(|it| matches!(it, Action::Differs(_))) + outcome.differing;
        let remarks = [
            (lost + outcome.failed, "Not brought back"),
            (differing, "Different from the past"),
            (others.len(), "Still missing from the same accident"),
        ];
        let remarks = remarks.into_iter().filter(|(number, _)| *number > 0);
        let mut remarks =
            String::from_iter(remarks.map(|(number, what)| format!(" {what}: {number}.")));
        remarks.extend(found.is_cut.then(|| format!(" Nothing is known before {}.", found.start)));
        match planned == 0 || self.dry_run {
            true => say!("Nothing was created.{remarks}"),
            false => say!("Brought back {}.{remarks}", count(outcome.created, "object")),
        }
        Ok(if remarks.is_empty() { Verdict::Healthy } else { Verdict::Unhealthy })
    }

    /// This comes first, because the last pod of a claim may end at any time.
    async fn save_volumes(
        &self,
        session: &Session,
        served: &[Resource],
        query: &Query,
    ) -> Result<(), KubectlError> {
        let (client, explain) = (session.client(), |it| session.explain("persistentvolumes", it));
        let volumes = live::endangered(&client, served, query).await.map_err(explain)?;
        for volume in &volumes {
            let (name, claim) = (text(volume, "/metadata/name"), live::claim_of(volume));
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

fn name_of(Pattern { kind, namespace, name }: &Pattern) -> String {
    let kind = match kind {
        Kind::Served(kind, _) | Kind::Unknown(kind, _) => kind,
        Kind::Release => "helm",
        Kind::Any => "",
    };
    let place = namespace.as_ref().map(|it| format!(" (-n {it})")).unwrap_or_default();
    format!("{kind}/{}{place}", name.as_deref().unwrap_or_default())
}

fn nothing_found(query: &Query, absence: &str, exists: &[Pattern]) -> String {
    let next = "see `kubectl etcd history -A`, or give an older backup with --from";
    match &*query.patterns {
        [one] if exists.contains(one) => format!(
            "{} exists, and {absence}; `kubectl etcd revert` brings back an earlier version",
            name_of(one)
        ),
        [one @ Pattern { kind: Kind::Unknown(kind, _), .. }] => {
            format!("the cluster has no resource {kind:?}, and {} {absence}; {next}", name_of(one))
        }
        [one] if one.name.is_some() => format!("{} {absence}; {next}", name_of(one)),
        _ => format!("nothing matches, or it {absence}; {next}"),
    }
}

fn when(deletion: &Deletion) -> String {
    let time = deletion.time.map(|it| format!(" at {}", shown(it)));
    format!("{} (revision {})", time.unwrap_or_default(), deletion.began)
}

fn tell_deletions(Found { named, repeated, .. }: &Found, from: &str) {
    match &**named {
        [one] => errln!("{} was deleted{}.", one.key, when(one)),
        [first, ..] => errln!("The first of them was deleted{}.", when(first)),
        [] => {}
    }
    for it in repeated.iter().rev().take(FEW) {
        let (arguments, revision) = (it.key.arguments(), it.began);
        errln!(
            "{} was also deleted{}. For that one: kubectl etcd undelete {arguments} --since {revision}{from}",
            it.key,
            when(it)
        );
    }
}

async fn still_missing<'a>(
    session: &Session,
    all: &'a [Deletion],
) -> kube::Result<Vec<&'a Deletion>> {
    let client = session.client();
    let served = if all.is_empty() { Vec::new() } else { discover(&client).await? };
    let is_missing = async |it: &'a Deletion| {
        let path = |of: &Resource| of.path_of(&it.key.namespace, &it.key.name);
        let live = match served.iter().find(|of| of.has(&it.key)).map(path) {
            Some(path) => get(&client, &path).await?,
            None => None,
        };
        Ok::<_, kube::Error>(live.is_none().then_some(it))
    };
    let found: Vec<_> = futures::stream::iter(all.iter().map(is_missing))
        .buffered(CONCURRENT_READS)
        .try_collect()
        .await?;
    Ok(found.into_iter().flatten().collect())
}

fn tell_related(missing: &[&Deletion], from: &str) {
    for (first, last) in BTreeSet::from_iter(missing.iter().map(|it| it.burst)) {
        let own = Vec::from_iter(missing.iter().filter(|it| it.burst == (first, last)));
        let mut names = Vec::from_iter(own.iter().take(FEW).map(|it| it.key.to_string()));
        names.extend((own.len() > FEW).then(|| format!("and {} more", own.len() - FEW)));
        say!("Deleted at the same time, and still missing: {}", names.join(", "));
        say!("  To bring back all: kubectl etcd undelete --since {first} --until {last} -A{from}");
    }
}

fn show(steps: &[Step], unreadable: &[(String, String)]) {
    let mut rows = vec![["ACTION", "NAMESPACE", "OBJECT", "NOTE"].map(str::to_owned)];
    for Step { object, action } in steps {
        let (action, note) = match action {
            Action::Keep => continue,
            Action::Create => ("create", &*object.note()),
            Action::Replace => {
                ("replace", "its deletion is ended, and a new claim gets its volume")
            }
            Action::Adopt => ("adopt", "it has outlived its owner, and gets the new one"),
            Action::Differs(how) => ("differs", &**how),
            Action::Lost(why) => ("lost", &**why),
        };
        rows.push([action, object.namespace(), &object.to_string(), note].map(str::to_owned));
    }
    let kept = steps.len() + 1 - rows.len();
    rows.extend(unreadable.iter().map(|(name, why)| ["lost", "", name, why].map(str::to_owned)));
    if rows.len() > 1 {
        print(&table(&rows));
    }
    if kept > 0 {
        say!("Unchanged, and kept: {}.", count(kept, "object"));
    }
}
