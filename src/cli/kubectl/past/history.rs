//! `history`: lists the changes of one object.

use clap::Args;
use etcd_operator_backup::history::{Change, Moment, Question, local_zone};
use etcd_operator_types::Timestamp;
use serde::Serialize;
use serde_json::Value;

use super::diff::{self, Field};
use super::target::TargetArgs;
use super::{Interrupt, Past, Place, failed};
use crate::identity::IdentityFlag;
use crate::kubectl::error::KubectlError;
use crate::kubectl::format::print_json;
use crate::kubectl::session::Session;
use crate::kubectl::verdict::Verdict;
use crate::output::{Format, Output, errln, print, table};

/// How many fields a row names.
const SHOWN_FIELDS: usize = 3;

#[derive(Args)]
pub(in crate::kubectl) struct History {
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    identity: IdentityFlag,
    /// Show the old and the new value of each field.
    #[arg(long)]
    diff: bool,
    /// Do not hide the values of a Secret.
    #[arg(long, requires = "diff")]
    show_secrets: bool,
    #[command(flatten)]
    format: Format,
}

/// A change, as `-o json` prints it.
#[derive(Serialize)]
struct Row {
    revision: i64,
    /// Absent if it was before the history.
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<String>,
    change: &'static str,
    manager: String,
    fields: Vec<Field>,
}

impl History {
    pub(in crate::kubectl) async fn run(self, session: &Session) -> Result<Verdict, KubectlError> {
        let target = self.target.resolve(session).await?;
        if target.is_release {
            return Err(failed("Helm keeps the history of a release; use `helm history`"));
        }
        let place = Place::find(session, Moment::Latest, &self.identity).await?;
        let is_secret = target.resource.singular() == "secret" && !self.show_secrets;
        let read = async |past: &Past| {
            let (mut rows, mut old) = (Vec::new(), None);
            for change in &past.answer.changes {
                let new = target.after(change, past).await?;
                let mut row = row(change, old.as_ref(), new.as_ref());
                for field in &mut row.fields {
                    match self.diff {
                        false => (field.old, field.new) = (None, None),
                        true if is_secret => field.redact(),
                        true => {}
                    }
                }
                // An update may change nothing but the field managers.
                let is_empty = old.is_some() && new.is_some() && row.fields.is_empty();
                rows.extend((!is_empty).then_some(row));
                old = new;
            }
            Ok((rows, past.answer.since))
        };
        let question = Question::Changes(target.keys(&place.prefix()));
        let (rows, since) =
            Past::with(session, &place, question, ("default", Interrupt::Ends), read).await?;
        let since = since.map(|time| format!(" since {}", shown(time))).unwrap_or_default();
        if rows.is_empty() {
            return Err(failed(format!("{target} has not existed{since}")));
        }
        errln!("The changes of {target}{since}:");
        match self.format.output {
            Output::Json => print_json(&rows)?,
            Output::Table => print(&text(&rows)),
        }
        Ok(Verdict::Healthy)
    }
}

fn shown(time: Timestamp) -> String {
    Moment::Time(time).describe(&local_zone())
}

fn row(change: &Change, old: Option<&Value>, new: Option<&Value>) -> Row {
    Row {
        revision: change.revision,
        time: change.time.map(shown),
        change: match change.version {
            0 => "deleted",
            1 => "created",
            _ => "updated",
        },
        manager: new.map(|new| diff::manager(old, new)).unwrap_or_default().to_owned(),
        fields: old.zip(new).map(|(old, new)| diff::fields(old, new)).unwrap_or_default(),
    }
}

fn text(rows: &[Row]) -> String {
    let mut cells = vec![["REVISION", "TIME", "CHANGE", "MANAGER", "FIELDS"].map(str::to_owned)];
    cells.extend(rows.iter().map(|row| {
        let mut paths =
            Vec::from_iter(row.fields.iter().take(SHOWN_FIELDS).map(|it| it.path.clone()));
        let more = row.fields.len() - paths.len();
        paths.extend((more > 0).then(|| format!("and {more} more")));
        let time = row.time.clone().unwrap_or_else(|| "earlier".into());
        [row.revision.to_string(), time, row.change.into(), row.manager.clone(), paths.join(", ")]
    }));
    let values = rows.iter().map(|row| {
        let sides =
            row.fields.iter().flat_map(|it| [('-', &it.path, &it.old), ('+', &it.path, &it.new)]);
        let line = |(sign, path, value): (char, &String, &Option<Value>)| {
            Some(format!("  {sign} {path}: {}\n", value.as_ref()?))
        };
        sides.filter_map(line).collect::<String>()
    });
    let table = table(&cells);
    let values = std::iter::once(String::new()).chain(values);
    table
        .lines()
        .zip(values)
        .flat_map(|(line, values)| [line.to_owned(), "\n".into(), values])
        .collect()
}
