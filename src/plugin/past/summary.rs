//! `history` without an object: lists what has changed, and how to undo it.

use clap::Args;
use etcd_operator_backup::history::{Moment, Question, Span};
use etcd_operator_command::moment::parse_moment;
use etcd_operator_command::output::{Output, errln, say};
use etcd_operator_undo::{Event, Kind, Pattern, Query, Selector, Summary, Verb};
use serde::Serialize;

use super::{Past, Place, SourceFlags, reaches, shown};
use crate::error::KubectlError;
use crate::format::print_json;
use crate::session::Session;
use crate::verdict::Verdict;

#[derive(Args)]
pub(super) struct SummaryFlags {
    /// Without an object: list the changes from this moment on, as for `at`.
    #[arg(long, value_name = "MOMENT", value_parser = parse_moment)]
    #[arg(default_value = "1h", conflicts_with = "object")]
    since: Moment,
    /// List them up to this moment.
    #[arg(long, value_name = "MOMENT", value_parser = parse_moment, conflicts_with = "object")]
    until: Option<Moment>,
    /// List those of all namespaces, and of what has none.
    #[arg(short = 'A', long, conflicts_with = "object")]
    all_namespaces: bool,
    /// List only deletions.
    #[arg(long, conflicts_with = "object")]
    deleted: bool,
}

/// An event, as `-o json` prints it.
#[derive(Serialize)]
struct Row {
    #[serde(flatten)]
    event: serde_json::Value,
    count: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    undo: Option<String>,
}

impl SummaryFlags {
    pub(super) async fn run(
        &self,
        session: &Session,
        namespace: String,
        source: &SourceFlags,
        output: Output,
    ) -> Result<Verdict, KubectlError> {
        let until = self.until.unwrap_or(Moment::Latest);
        let place = Place::find(session, until, source).await?;
        let namespace = (!self.all_namespaces).then_some(namespace);
        let flag = namespace.as_ref().map_or("-A".into(), |it| format!("-n {it}"));
        let patterns = vec![Pattern { kind: Kind::Any, namespace, name: None }];
        let query = Query { prefix: place.prefix(), patterns, selector: Selector::default() };
        let (span, only) =
            (Span::Between(self.since, until), self.deleted.then_some(Verb::Deleted));
        let answer = Past::ask(session, &place, Question::Summary(query, span, only)).await?;
        let Summary { events, omitted, others } = &answer.summary;
        let undo = |it: &Event| Some(undo(it, &flag)? + &source.repeated());
        let mut rows = Vec::new();
        for event in events {
            let time = event.time.map(shown);
            if output == Output::Table {
                let time = time.as_deref().unwrap_or("earlier");
                say!("{time}  {event}");
                undo(event).iter().for_each(|it| say!("{:1$}  undo: {it}", "", time.len()));
            }
            let mut json = serde_json::to_value(event)?;
            etcd_operator_undo::json::set(&mut json, "", "time", time);
            rows.push(Row { event: json, count: event.count(), undo: undo(event) });
        }
        if output == Output::Json {
            print_json(&rows)?;
        }
        if events.is_empty() {
            errln!(
                "Nothing but routine was found. That includes the objects that have a controller; \
                 name one to see its changes."
            );
        }
        if *omitted > 0 {
            errln!("{omitted} older lines are left out; use --until or --deleted.");
        }
        if *others > 0 {
            errln!("There are more changes outside of this namespace; see -A.");
        }
        reaches(&answer, self.since);
        Ok(Verdict::Healthy)
    }
}

fn undo(event: &Event, namespace: &str) -> Option<String> {
    let (first, last) = (event.first_revision, event.last_revision);
    match (event.change, &*event.objects) {
        (Verb::Deleted, _) => {
            Some(format!("kubectl etcd undelete --since {first} --until {last} {namespace}"))
        }
        (Verb::Updated, [object]) => {
            Some(format!("kubectl etcd revert {} --to {}", object.arguments(), first - 1))
        }
        (Verb::Updated | Verb::Created, _) => None,
    }
}
