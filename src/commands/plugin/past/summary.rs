//! `history` without an object: lists what has changed, and how to undo it.

use clap::Args;
use etcd_operator_backup::history::{Moment, MomentError};
use etcd_operator_command::moment::parse_moment;
use etcd_operator_command::output::{Output, errln, say};
use etcd_operator_past::{Question, Span};
use etcd_operator_types::json::{remove, set};
use etcd_operator_undo::{Event, Kind, Pattern, Query, Selector, Summary, Verb};
use serde::Serialize;

use super::{Past, Place, SourceFlags, describe_churn, reaches, shown};
use crate::error::KubectlError;
use crate::format::print_json;
use crate::session::Session;
use crate::verdict::Verdict;

const DEFAULT_SINCE: &str = "1h";

/// The start of the listed span.
#[derive(Clone, Copy)]
struct Since {
    moment: Moment,
    is_default: bool,
}

fn parse_since(text: &str) -> Result<Since, MomentError> {
    Ok(Since { moment: parse_moment(text)?, is_default: text == DEFAULT_SINCE })
}

#[derive(Args)]
pub(super) struct SummaryFlags {
    /// Without an object: list the changes from this moment on, as for `at`.
    #[arg(long, value_name = "MOMENT", value_parser = parse_since)]
    #[arg(default_value = DEFAULT_SINCE, conflicts_with = "object")]
    since: Since,
    /// List them up to this moment.
    #[arg(long, value_name = "MOMENT", value_parser = parse_moment, conflicts_with = "object")]
    until: Option<Moment>,
    /// List those of all namespaces, and those of cluster-scoped objects.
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
        let flag = namespace.as_ref().map_or("-A".into(), |name| format!("-n {name}"));
        let patterns = vec![Pattern { kind: Kind::Any, namespace, name: None }];
        let query = Query { prefix: place.prefix(), patterns, selector: Selector::default() };
        let since = self.since.moment;
        let span = Span::Between(since, until);
        let only = self.deleted.then_some(Verb::Deleted);
        let answer = Past::ask(session, &place, Question::Summary(query, span, only)).await?;

        // If two histories share these revisions, a command must name the one that was read.
        let flags = source.repeated_with(answer.history.as_deref());
        let is_ambiguous = answer.history.is_none()
            && answer.former_history.as_ref().is_some_and(|former| former.are_revisions_reused);
        let mut rows = Vec::new();
        for event in &answer.summary.events {
            let undo = undo(event, &flag).filter(|_| !is_ambiguous);
            let undo = undo.map(|command| command + &flags);
            match output {
                Output::Table => print_event(event, undo),
                Output::Json => rows.push(Row::new(event, undo)?),
            }
        }
        if output == Output::Json {
            print_json(&rows)?;
        }
        tell_what_is_left_out(&answer.summary);
        if reaches(&answer, since) {
            return Ok(Verdict::Healthy);
        }
        place.tell_what_was_not_searched();
        // A young backup has less than the default span, and yet all of it was searched.
        let is_all = self.since.is_default && answer.earlier_end.is_none() && !place.lacks_spans();
        Ok(if is_all { Verdict::Healthy } else { Verdict::Unhealthy })
    }
}

impl Row {
    fn new(event: &Event, undo: Option<String>) -> serde_json::Result<Self> {
        let mut fields = serde_json::to_value(event)?;
        set(&mut fields, "/time", event.time.map(shown));
        // Only the command in `undo` needs this field.
        remove(&mut fields, "", &["lastCauseRevision"]);
        Ok(Self { event: fields, count: event.count(), undo })
    }
}

fn print_event(event: &Event, undo: Option<String>) {
    let time = event.time.map_or("earlier".into(), shown);
    say!("{time}  {event}");
    if let Some(command) = undo {
        say!("{}  undo: {command}", " ".repeat(time.len()));
    }
}

fn tell_what_is_left_out(Summary { events, omitted, others, churn }: &Summary) {
    if events.is_empty() {
        errln!(
            "Nothing but routine was found. That includes the objects that have a controller; \
             name one to see its changes."
        );
    }
    if let Some(churn) = describe_churn(churn) {
        errln!("Changes left out as steady churn: {churn}. Name an object to see its changes.");
    }
    if *omitted > 0 {
        errln!("{omitted} older lines are left out; use --until or --deleted.");
    }
    if *others > 0 {
        errln!("There are more changes outside of this namespace; see -A.");
    }
}

/// The command that undoes an event. `namespace` is the flag `-A`, or `-n` with its value.
fn undo(event: &Event, namespace: &str) -> Option<String> {
    let first = event.first_revision;
    let last = event.last_cause_revision.unwrap_or(event.last_revision);
    match (event.change, &*event.objects) {
        (Verb::Deleted, _) => {
            Some(format!("kubectl etcd undelete --since {first} --until {last} {namespace}"))
        }
        // An earlier version of the operator's own objects could scale etcd, or downgrade it.
        (Verb::Updated, [object]) if !object.is_of_operator() => {
            Some(format!("kubectl etcd revert {} --to {}", object.arguments(), first - 1))
        }
        (Verb::Updated | Verb::Created, _) => None,
    }
}

#[cfg(test)]
mod tests {
    use etcd_operator_undo::Key;

    use super::*;

    #[test]
    fn no_revert_is_offered_for_the_operators_own_objects() {
        let revert = |path: &str| {
            let key = Key::parse(format!("/registry/{path}").as_bytes(), "/registry").unwrap();
            let event = serde_json::json!({
                "change": "updated", "firstRevision": 8, "lastRevision": 8, "seconds": 0,
                "resources": {}, "objects": [key],
            });
            undo(&serde_json::from_value(event).unwrap(), "-A")
        };
        for own in [
            "etcd.database.coreos.com/etcdclusters/kube-system/kube-etcd",
            "deployments/kube-system/etcd-operator-controller",
            "apiextensions.k8s.io/customresourcedefinitions/etcdbackups.etcd.database.coreos.com",
        ] {
            assert_eq!(revert(own), None, "{own}");
        }
        assert!(revert("deployments/kube-system/coredns").is_some());
    }
}
