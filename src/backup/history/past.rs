//! Writes the database of a temporary etcd, from which an API server reads the past.
//!
//! It has only keys. So it is a new cluster to etcd, and no key expires, because no lease exists.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;

use etcd_operator_etcd::client::RecordHead;
use etcd_operator_etcd::db::{Db, Writer};
use etcd_operator_types::Timestamp;
use prost::Message;
use serde::{Deserialize, Serialize};

use super::fold::{COMPACTIONS, Fold, FoldError, KEYS, META, Record, name_of, revision_of};
use super::kubernetes::{self, Fixups};
use super::moment::Moment;
use crate::error::Error;
use crate::space::SpaceCheck;
use crate::stream::CHECK_EVERY_BYTES;

/// How many of the last changes of an object can be read.
const CHANGES: usize = 500;
/// A deletion with finalizers has a few steps. Every key can be read from before these, if they were
/// within the time for which etcd itself keeps all revisions.
const STEPS_OF_A_DELETION: usize = 32;
const LONGEST_DELETION: std::time::Duration = std::time::Duration::from_secs(300);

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
    fn contains(&self, key: &[u8]) -> bool {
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
    changes: VecDeque<Change>,
    fixups: Fixups,
    /// The first revision of each second.
    clock: Vec<(Timestamp, i64)>,
}

impl Fold<'_> {
    /// Fails if the history does not have the moment or the deletion.
    pub(super) fn write_past(
        &self,
        question: &Question,
        out: File,
        space: &dyn SpaceCheck,
    ) -> Result<Answer, FoldError> {
        let (db, compacted) = (Db::open(self.base)?, self.compacted()?);
        let keys = match question {
            Question::At(_) => &Keys::default(),
            Question::Changes(keys) | Question::Deletion(keys) => keys,
        };
        let scan = self.scan(&db, compacted, keys)?;
        let answer = scan.answer(question, compacted, self.revision)?;
        let oldest = answer.changes.first().map_or(i64::MAX, |change| change.revision);
        let at = |revision| Fold { revision, ..*self };
        let mut kept = at(answer.first).current(&db, compacted)?.into_iter().peekable();
        let mut fixes = scan.fixups.at(answer.last, !matches!(question, Question::At(_)));
        let (mut out, mut index, mut checked) = (Writer::new(out)?, 0, 0);
        at(answer.last).records(&db, compacted, &mut |record| {
            index += 1;
            let (revision, key) = (revision_of(record.name), record.head()?.key);
            fixes.offer(&key, revision, record.value);
            let is_current = kept.next_if_eq(&index).is_some();
            let is_wanted = revision > answer.first || (revision >= oldest && keys.contains(&key));
            if key.is_empty() || !(is_current || is_wanted) {
                return Ok(());
            }
            if out.bytes() >= checked + CHECK_EVERY_BYTES {
                space.check(0).map_err(Error::NoSpace)?;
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
        out.finish()?;
        Ok(answer)
    }

    fn scan(&self, db: &Db, compacted: i64, keys: &Keys) -> Result<Scan, FoldError> {
        let mut scan = Scan::default();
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
                scan.changes.push_back(Change { key, revision, time, version });
                scan.changes.drain(..scan.changes.len().saturating_sub(CHANGES));
            }
            Ok(())
        })?;
        Ok(scan)
    }
}

impl Scan {
    fn answer(&self, question: &Question, compacted: i64, end: i64) -> Result<Answer, Error> {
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
                let found = changes.iter().rposition(|change| change.version == 0);
                changes.truncate(found.map_or(0, |index| index + 1));
                let none = || Error::Config(format!("it was not deleted since {start}"));
                let deletion = changes.last().ok_or_else(none)?;
                let is_near = |step: &&Change| {
                    step.time
                        .zip(deletion.time)
                        .is_some_and(|(at, end)| end.since(at) <= LONGEST_DELETION)
                };
                let step =
                    changes.iter().rev().take(STEPS_OF_A_DELETION).take_while(is_near).last();
                (
                    (step.unwrap_or(deletion).revision - 1).max(compacted),
                    deletion.revision.max(compacted),
                )
            }
        };
        Ok(Answer { compacted, first, last, since, changes })
    }
}
