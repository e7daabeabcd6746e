//! Writes the database of a temporary etcd, from which an API server reads the past.
//!
//! It has only keys. So it is a new cluster to etcd, and no key expires, because no lease exists.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::Seek as _;

use etcd_operator_etcd::client::RecordHead;
use etcd_operator_etcd::db::{Db, Writer};
use etcd_operator_types::Timestamp;
use prost::Message;
use serde::{Deserialize, Serialize};

use super::fold::{COMPACTIONS, Fold, FoldError, KEYS, META, Record, name_of, revision_of};
use super::kubernetes::{self, Fixes, Fixups};
use super::moment::Moment;
use crate::error::Error;
use crate::space::{SpaceCheck, SpaceError};
use crate::stream::CHECK_EVERY_BYTES;

/// How many of the last changes of an object can be read.
const CHANGES: usize = 500;
/// A deletion with finalizers has a few steps. Every key can be read from before these, if they were
/// within the time for which etcd itself keeps all revisions.
const STEPS_OF_A_DELETION: usize = 32;
const LONGEST_DELETION: std::time::Duration = std::time::Duration::from_secs(300);
/// The revisions during those steps are kept if the database stays as small as the snapshot, or if
/// they have at most this size. Otherwise the first steps need a database of their own.
const FEW_BYTES: u64 = 16 << 20;

/// What the database must be able to show.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Question {
    /// Every key at a moment.
    At(Moment),
    /// The versions of an object.
    Changes(Keys),
    /// Its versions up to its last deletion, and every key shortly before that.
    Deletion(Keys),
}

/// The keys under which an object may be stored. A `*` at the end stands for a number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Keys(pub Vec<String>);

impl Keys {
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.0.iter().any(|wanted| match wanted.strip_suffix('*') {
            Some(start) => key
                .strip_prefix(start.as_bytes())
                .is_some_and(|rest| rest.iter().all(u8::is_ascii_digit)),
            None => wanted.as_bytes() == key,
        })
    }
}

/// What the database has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Answer {
    /// The first revision at which the object can be read.
    pub compacted: i64,
    /// The first revision at which it has every key.
    pub first: i64,
    /// The revision at which it ends.
    pub last: i64,
    /// The start of the history that was searched, if its time is known.
    pub since: Option<Timestamp>,
    /// The changes of the object, oldest first. The first may be from before that start.
    pub changes: Vec<Change>,
    /// The revision of its snapshot, if there is an older one. That knows more of the changes up to
    /// this revision, and their times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incomplete_until: Option<i64>,
}

/// A write or a deletion of a key.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Change {
    /// The key.
    pub key: String,
    /// The revision.
    pub revision: i64,
    /// The time, unless it was before the history.
    pub time: Option<Timestamp>,
    /// The number of writes since the key was created, or 0 for a deletion.
    pub version: i64,
}

/// `mvccpb.KeyValue`.
#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(int64, tag = "4")]
    version: i64,
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
}

/// What one pass over all records finds.
#[derive(Default)]
struct Scan {
    /// Each with the size of all records before it.
    changes: VecDeque<(Change, u64)>,
    fixups: Fixups,
    /// The first revision of each second.
    clock: Vec<(Timestamp, i64)>,
}

impl Fold<'_> {
    /// Fails if the history does not have the moment or the deletion. `before` says that there is an
    /// older snapshot, which is needed unless this one precedes that revision.
    pub(super) fn write_past(
        &self,
        question: &Question,
        before: Option<i64>,
        mut out: &File,
        space: &dyn SpaceCheck,
    ) -> Result<Answer, FoldError> {
        let (mut db, compacted) = (Db::open(self.base)?, self.compacted()?);
        let start = db.revision()?.max(compacted);
        if before.is_some_and(|before| start >= before) {
            return Err(FoldError::Base(format!("was taken too late, at revision {start}")));
        }
        let keys = match question {
            Question::At(_) => &Keys::default(),
            Question::Changes(keys) | Question::Deletion(keys) => keys,
        };
        let scan = self.scan(&db, compacted, keys)?;
        let answer = |most_bytes| {
            let answer = scan.answer(question, (compacted, self.revision), most_bytes)?;
            Ok::<_, Error>(Answer { incomplete_until: before.map(|_| start), ..answer })
        };
        let (wide, narrow) = (answer(u64::MAX)?, answer(FEW_BYTES)?);
        if before.is_some() && scan.fixups.lacks_definition(wide.first) {
            return Err(FoldError::Base("was taken during the deletion of a definition".into()));
        }
        let fixes = || scan.fixups.at(wide.last, !matches!(question, Question::At(_)));
        if wide != narrow {
            let most = std::fs::metadata(self.base)?.len();
            let check = |bytes| match bytes > most {
                true => Err(SpaceError::other("the database outgrows the snapshot")),
                false => space.check(0),
            };
            match self.write_answer(&db, &wide, keys, fixes(), out, &check) {
                Err(FoldError::Other(Error::NoSpace(_))) => out.set_len(0).and(out.rewind())?,
                written => return written.map(|()| wide),
            }
        }
        self.write_answer(&db, &narrow, keys, fixes(), out, &|_| space.check(0))?;
        Ok(narrow)
    }

    /// `check` gets the size so far.
    fn write_answer(
        &self,
        db: &Db,
        answer: &Answer,
        keys: &Keys,
        mut fixes: Fixes,
        out: &File,
        check: &dyn Fn(u64) -> Result<(), SpaceError>,
    ) -> Result<(), FoldError> {
        let compacted = answer.compacted;
        let oldest = answer.changes.first().map_or(i64::MAX, |change| change.revision);
        let at = |revision| Fold { revision, ..*self };
        let mut kept = at(answer.first).current(db, compacted)?.into_iter().peekable();
        let (mut out, mut index, mut checked) = (Writer::new(out.try_clone()?)?, 0, 0);
        at(answer.last).records(db, compacted, &mut |record| {
            index += 1;
            let (revision, key) = (revision_of(record.name), record.head()?.key);
            fixes.offer(&key, revision, record.value);
            let is_current = kept.next_if_eq(&index).is_some();
            let is_wanted = revision > answer.first || (revision >= oldest && keys.contains(&key));
            if key.is_empty() || !(is_current || is_wanted) {
                return Ok(());
            }
            if out.bytes() >= checked + CHECK_EVERY_BYTES {
                check(out.bytes()).map_err(Error::NoSpace)?;
                checked = out.bytes();
            }
            Ok(out.put(record.name, record.value)?)
        })?;
        for (position, (key, value)) in (0..).zip(fixes.into_writes()) {
            let (mut name, revision) = (name_of(answer.last + 1, position), answer.last + 1);
            name.extend(value.is_none().then_some(b't'));
            // The last occurrence of a field wins.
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

    fn scan(&self, db: &Db, compacted: i64, keys: &Keys) -> Result<Scan, FoldError> {
        let (mut scan, mut bytes) = (Scan::default(), 0);
        self.records(db, compacted, &mut |record: Record<'_>| {
            let revision = revision_of(record.name);
            let KeyValue { key, version, value } =
                KeyValue::decode(record.value).unwrap_or_default();
            // A snapshot has no times, but those of the Leases that were renewed.
            let renewed = || kubernetes::renewal(&key, &value).filter(|_| revision > compacted);
            let (time, known) = (record.time.or_else(renewed), scan.clock.last().map(|it| it.0));
            let is_later = |time: &Timestamp| known.is_none_or(|it| time.since(it).as_secs() > 0);
            scan.clock.extend(time.filter(is_later).map(|time| (time, revision)));
            scan.fixups.note(&key, revision, (!record.is_deletion()).then_some(&value));
            if keys.contains(&key) {
                let (key, time) = (String::from_utf8_lossy(&key).into_owned(), time.max(known));
                let version = if record.is_deletion() { 0 } else { version };
                scan.changes.push_back((Change { key, revision, time, version }, bytes));
                scan.changes.drain(..scan.changes.len().saturating_sub(CHANGES));
            }
            bytes += record.value.len() as u64;
            Ok(())
        })?;
        Ok(scan)
    }
}

impl Scan {
    /// `most_bytes` limits the records between its first and its last revision.
    fn answer(
        &self,
        question: &Question,
        (compacted, end): (i64, i64),
        most_bytes: u64,
    ) -> Result<Answer, Error> {
        let since = self.clock.first().map(|(time, _)| *time);
        let mut changes = Vec::from(self.changes.clone());
        let start = since.map_or_else(
            || format!("revision {compacted}"),
            |it| format!("{it} (revision {compacted})"),
        );
        let outside = || {
            Error::Config(format!(
                "that moment is not in the history, which reaches from {start} to revision {end}"
            ))
        };
        let (first, last) = match question {
            Question::Changes(_) | Question::At(Moment::Latest) => (end, end),
            Question::At(Moment::Revision(at)) if (compacted..=end).contains(at) => (*at, *at),
            Question::At(Moment::Revision(_)) => return Err(outside()),
            Question::At(Moment::Time(at)) => {
                let (_, revision) =
                    self.clock.iter().rfind(|(time, _)| time <= at).ok_or_else(outside)?;
                (*revision, *revision)
            }
            Question::Deletion(_) => {
                let found = changes.iter().rposition(|(change, _)| change.version == 0);
                changes.truncate(found.map_or(0, |index| index + 1));
                let none = || Error::Config(format!("it was not deleted since {start}"));
                let (deletion, all_bytes) = changes.last().ok_or_else(none)?;
                let is_near = |(step, bytes): &&(Change, u64)| {
                    let times = step.time.zip(deletion.time);
                    times.is_some_and(|(at, end)| end.since(at) <= LONGEST_DELETION)
                        && all_bytes - bytes <= most_bytes
                };
                let steps = changes.iter().rev().take(STEPS_OF_A_DELETION).take_while(is_near);
                let step = steps.last().map(|(step, _)| step);
                (
                    (step.unwrap_or(deletion).revision - 1).max(compacted),
                    deletion.revision.max(compacted),
                )
            }
        };
        let changes = changes.into_iter().map(|(change, _)| change).collect();
        Ok(Answer { compacted, first, last, since, changes, incomplete_until: None })
    }
}
