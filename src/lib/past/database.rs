//! Writes the database of a temporary etcd, from which an API server reads the past.
//!
//! It has only keys. So it is a new cluster to etcd, and no key expires, because no lease exists.
//! One pass over the records finds the answer to the question, and another copies what that needs.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use etcd_operator_backup::history::{
    COMPACTIONS, Fold, FoldError, KEYS, META, Moment, Record, Staged, name_of,
};
use etcd_operator_backup::{CHECK_EVERY_BYTES, Error, SpaceCheck};
use etcd_operator_etcd::client::RecordHead;
use etcd_operator_etcd::db::{Db, Writer, revision_of};
use etcd_operator_undo::{Journal, Key, Query, Scope, candidates, churn_among, summarize};
use prost::Message;

use crate::kubernetes::Fixes;
use crate::question::{Answer, Question, Span};
use crate::scan::Scan;

/// The answer goes through a pod's log, which the kubelet rotates at 10 MiB.
const MOST_DELETIONS: usize = 15_000;

/// The database, as it is written.
struct Output<'a> {
    writer: Writer,
    space: &'a dyn SpaceCheck,
    /// The database's size at the last check of the free space.
    checked: u64,
}

/// Writes the database `out` of an etcd that can answer the question.
///
/// # Errors
/// When the staged backup does not have the answer or is damaged, or space runs out.
pub async fn write_database(
    staged: Staged,
    question: Question,
    out: &Path,
) -> Result<Answer, FoldError> {
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(out)?;
    let written = staged.read(move |fold, space| answer_question(fold, &question, &file, space));
    written.await.inspect_err(|_| drop(std::fs::remove_file(out)))
}

/// Fails if the history does not have the moment.
fn answer_question(
    fold: &Fold<'_>,
    question: &Question,
    out: &File,
    space: &dyn SpaceCheck,
) -> Result<Answer, FoldError> {
    let db = &Db::open(fold.base)?;
    let out = Output { writer: Writer::new(out.try_clone()?)?, space, checked: 0 };
    match question {
        Question::At(moment) => {
            let scan = Scan::of(fold, db, question, None)?;
            let revision = scan.revision_at(*moment)?;
            let answer = Answer {
                compacted: scan.compacted,
                first: revision,
                last: revision,
                ..scan.answer()
            };
            write_all(&fold.at(revision), db, &scan, out)?;
            Ok(answer)
        }
        Question::Changes(keys) => {
            let scan = Scan::of(fold, db, question, None)?;
            let oldest = scan.changes.first().map_or(i64::MAX, |change| change.revision);
            let is_wanted = |key: &[u8], revision| revision >= oldest && keys.contains(key);
            write_versions(fold, db, &scan, &is_wanted, out)?;
            Ok(scan.answer())
        }
        Question::Summary(query, _, only) => {
            let mut journal = Journal::new(query, fold.compacted()?);
            let scan = Scan::of(fold, db, question, Some(&mut journal))?;
            let summary = summarize(&journal.changes(), query, scan.span(), *only);
            Ok(Answer { summary, ..scan.answer() })
        }
        // Only the records tell the revision of a time.
        Question::Undo(query, span @ Span::At(moment))
            if *moment != Moment::Revision(fold.revision) =>
        {
            let revision = Scan::of(fold, db, question, None)?.revision_at(*moment)?;
            write_candidates(&fold.at(revision), db, query, *span, out)
        }
        Question::Undo(query, span) => write_candidates(fold, db, query, *span, out),
    }
}

/// Finds the deletions that a query may mean, and writes the versions of their objects.
fn write_candidates(
    fold: &Fold<'_>,
    db: &Db,
    query: &Query,
    span: Span,
    out: Output<'_>,
) -> Result<Answer, FoldError> {
    let mut journal = Journal::new(query, fold.compacted()?);
    let scan = Scan::of(fold, db, &Question::Undo(query.clone(), span), Some(&mut journal))?;
    let scope = match span {
        Span::At(_) => Scope::Objects,
        Span::Last { .. } | Span::Window(_) => Scope::Last,
        Span::Between(..) => Scope::Between(*scan.span().start(), *scan.span().end()),
    };
    let all = match scope {
        Scope::Objects => journal.objects(fold.revision),
        Scope::Last | Scope::Between(..) => journal.changes().deletions,
    };
    let mut answer = Answer { scope, ..scan.answer() };
    answer.summary.churn = churn_among(&all, query, scope);
    answer.deletions = candidates(all, query, scope);
    if answer.deletions.len() > MOST_DELETIONS {
        return Err(FoldError::Other(Error::Config(format!(
            "that concerns more than {MOST_DELETIONS} objects; narrow it with -n, --since and \
                 --until, or restore the moment before with `kubectl etcd restore`"
        ))));
    }

    let mut versions = HashSet::new();
    for deletion in &answer.deletions {
        versions.extend(deletion.versions.iter().map(|revision| (*revision, deletion.key.clone())));
    }
    let is_wanted = |key: &[u8], revision| {
        Key::parse(key, &query.prefix).is_some_and(|key| versions.contains(&(revision, key)))
    };
    write_versions(fold, db, &scan, &is_wanted, out)?;
    Ok(answer)
}

/// Writes every key as it was at the fold's revision.
fn write_all(fold: &Fold<'_>, db: &Db, scan: &Scan, mut out: Output<'_>) -> Result<(), FoldError> {
    let mut fixes = scan.fixups.at(fold.revision);
    let mut kept = fold.current(db, scan.compacted)?.into_iter().peekable();
    let mut index = 0;
    fold.records(db, scan.compacted, &mut |record| {
        index += 1;
        let key = record.head()?.key;
        fixes.offer(&key, revision_of(record.name), record.value);
        let is_current = kept.next_if_eq(&index).is_some();
        if is_current && !key.is_empty() {
            out.put(&record)?;
        }
        Ok(())
    })?;
    out.finish(fixes, fold.revision + 1, scan.compacted)
}

/// Writes only these versions, and then deletes their keys. So the API server loads nothing but
/// the definitions, and an object that it cannot decrypt does not keep it from starting.
fn write_versions(
    fold: &Fold<'_>,
    db: &Db,
    scan: &Scan,
    is_wanted: &dyn Fn(&[u8], i64) -> bool,
    mut out: Output<'_>,
) -> Result<(), FoldError> {
    let mut fixes = scan.fixups.definitions();
    let mut written = BTreeSet::new();
    fold.records(db, scan.compacted, &mut |record| {
        let revision = revision_of(record.name);
        let key = record.head()?.key;
        fixes.offer(&key, revision, record.value);
        if !record.is_deletion() && is_wanted(&key, revision) {
            out.put(&record)?;
            written.insert(key);
        }
        Ok(())
    })?;
    out.finish(fixes.only_for(written), fold.revision + 1, 1)
}

impl Output<'_> {
    fn put(&mut self, record: &Record<'_>) -> Result<(), FoldError> {
        if self.writer.bytes() >= self.checked + CHECK_EVERY_BYTES {
            self.space.check(0).map_err(Error::NoSpace)?;
            self.checked = self.writer.bytes();
        }
        Ok(self.writer.put(record.name, record.value)?)
    }

    /// Writes the fixes as the last revision, and marks the database as compacted at `compacted`.
    fn finish(self, fixes: Fixes, revision: i64, compacted: i64) -> Result<(), FoldError> {
        let mut out = self.writer;
        for (position, (key, value)) in (0..).zip(fixes.into_writes()) {
            let mut name = name_of(revision, position);
            name.extend(value.is_none().then_some(b't'));
            // In protobuf the last occurrence of a field wins, so appending the head gives the old
            // record its new revision.
            let head = RecordHead { key, revision, lease: 0 }.encode_to_vec();
            out.put(&name, &[value.unwrap_or_default(), head].concat())?;
        }
        out.end_bucket(KEYS)?;
        let meta = BTreeMap::from(COMPACTIONS.map(|key| (key, name_of(compacted.max(1), 0))));
        meta.iter().try_for_each(|(name, value)| out.put(name, value))?;
        out.end_bucket(META)?;
        out.finish_database()?;
        Ok(())
    }
}
