//! The keys at one revision, and what is uncertain about them.
//!
//! A keyspace maps each key to its current record. It starts empty or at a file's last compaction,
//! and advances by one revision at a time. After `a=1`, `b=1` and `a=2` at the revisions 2 to 4, it
//! maps `a` to the record 4_0 and `b` to 3_0.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::io;
use std::ops::Bound;

use prost::bytes::Bytes;

use crate::record::{Files, KeyId, KeyValue, Name, Record, Revisions};

pub(crate) struct Keyspace<'a> {
    pub(crate) files: &'a Files,
    pub(crate) revision: i64,
    /// The last compaction, before which a transaction cannot read.
    pub(crate) compacted: i64,
    pub(crate) uncertain: Uncertain,
    /// The place of each key's current record in `base` or, counting on, in `added`. A place takes a
    /// tenth of the memory of a record.
    current: HashMap<KeyId, u32>,
    /// The records of the file from which the keyspace has started.
    base: &'a [Record],
    added: Vec<Record>,
    /// An index of the keys in order, built when a request first names a range. Deleted keys stay
    /// in it.
    ordered: Option<BTreeSet<Bytes>>,
    /// An index of the keys that have had each lease, built when a lease is first revoked.
    by_lease: Option<HashMap<i64, BTreeSet<Bytes>>>,
}

/// Where a keyspace may differ from the one that etcd had. Whatever is left here after the replay,
/// apart from deleted keys, is reported as a doubt and makes the salvage partial.
#[derive(Default)]
pub(crate) struct Uncertain {
    /// The revisions that no file has, in order.
    pub(crate) holes: Vec<Revisions>,
    /// The keys whose record may not be their last.
    pub(crate) maybe_outdated: HashSet<KeyId>,
    /// The keys whose value may be damaged.
    pub(crate) maybe_torn: HashSet<KeyId>,
    /// A revision of which there are two versions.
    pub(crate) conflict: Option<i64>,
}

impl<'a> Keyspace<'a> {
    /// The keyspace of a new cluster.
    pub(crate) fn empty(files: &'a Files) -> Self {
        Self::with_base(files, &[], 0)
    }

    /// A keyspace at a compaction that has no keys until [`Self::set_from_base`] gives it some.
    pub(crate) fn with_base(files: &'a Files, base: &'a [Record], compacted: i64) -> Self {
        Self {
            files,
            revision: compacted.max(1),
            compacted,
            uncertain: Uncertain::default(),
            current: HashMap::new(),
            base,
            added: Vec::new(),
            ordered: None,
            by_lease: None,
        }
    }

    /// The current record of a key, if it exists.
    pub(crate) fn record(&self, key: KeyId) -> Option<&Record> {
        self.at_place(*self.current.get(&key)?)
    }

    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<KeyValue>> {
        self.record(KeyId::of(key)).map(|record| self.files.read(record)).transpose()
    }

    /// The current records, ordered by name.
    pub(crate) fn records(&self) -> impl Iterator<Item = &Record> {
        let mut places = Vec::from_iter(self.current.values().copied());
        places.sort_unstable();
        // Only the records that fill holes are still out of order.
        places.sort_by_key(|place| self.at_place(*place).map(Record::name));
        places.into_iter().filter_map(|place| self.at_place(place))
    }

    /// The records that were added since the start, in that order.
    pub(crate) fn added(&self) -> &[Record] {
        &self.added
    }

    /// The last record of the current revision, if it is a deletion.
    pub(crate) fn final_deletion(&self) -> Option<&Record> {
        let mut candidates = self.added.last().into_iter().chain(self.base.last());
        let last = candidates.find(|record| record.revision == self.revision)?;
        (last.is_deletion() && self.record(last.key()).is_none()).then_some(last)
    }

    fn at_place(&self, place: u32) -> Option<&Record> {
        let place = place as usize;
        self.base.get(place).or_else(|| self.added.get(place - self.base.len()))
    }

    /// Makes the record at this place of the base a key's current one.
    pub(crate) fn set_from_base(&mut self, key: KeyId, place: usize) -> io::Result<()> {
        self.current.insert(key, narrow(place)?);
        Ok(())
    }

    /// Makes a record its key's current one, without advancing the revision.
    pub(crate) fn set(&mut self, record: Record) -> io::Result<()> {
        self.current.insert(record.key(), narrow(self.base.len() + self.added.len())?);
        self.added.push(record);
        self.update_indexes(&record)
    }

    /// Removes a key, without advancing the revision.
    pub(crate) fn remove(&mut self, key: KeyId) {
        self.current.remove(&key);
    }

    /// Applies a record, and advances to its revision.
    pub(crate) fn apply(&mut self, record: Record) -> io::Result<()> {
        if record.is_deletion() {
            self.remove(record.key());
            self.added.push(record);
        } else {
            self.set(record)?;
        }
        self.uncertain.maybe_outdated.remove(&record.key());
        self.revision = record.revision;
        Ok(())
    }

    /// Applies the changes of a log entry as the next revision.
    pub(crate) fn commit(&mut self, changes: &[KeyValue]) -> io::Result<()> {
        let revision = self.revision + 1;
        for (sub_revision, change) in (0..).zip(changes) {
            let record = self.files.add_replayed(Name { revision, sub_revision }, change)?;
            self.uncertain.maybe_torn.remove(&record.key());
            self.apply(record)?;
        }
        Ok(())
    }

    /// The keys that exist in a range, in order. As in etcd, an empty `end` means the one key, and a
    /// zero byte means all keys from there on.
    pub(crate) fn range(&mut self, start: &Bytes, end: &Bytes) -> io::Result<Vec<Bytes>> {
        let end = match &**end {
            [] => return Ok(Vec::from_iter(self.record(KeyId::of(start)).map(|_| start.clone()))),
            [0] => Bound::Unbounded,
            _ if end <= start => return Ok(Vec::new()),
            _ => Bound::Excluded(end),
        };
        if self.ordered.is_none() {
            let all = self.records().map(|record| Ok(copy_key(&self.files.read(record)?)));
            self.ordered = Some(all.collect::<io::Result<_>>()?);
        }
        let bounds = (Bound::Included(start), end);
        let keys = self.ordered.iter().flat_map(|all| all.range::<Bytes, _>(bounds));
        Ok(keys.filter(|key| self.current.contains_key(&KeyId::of(key))).cloned().collect())
    }

    /// The keys that have a lease, in order.
    pub(crate) fn with_lease(&mut self, lease: i64) -> io::Result<Vec<Bytes>> {
        if self.by_lease.is_none() {
            let mut by_lease = HashMap::<i64, BTreeSet<Bytes>>::new();
            for record in self.records().filter(|record| record.has_lease) {
                let content = self.files.read(record)?;
                by_lease.entry(content.lease).or_default().insert(copy_key(&content));
            }
            self.by_lease = Some(by_lease);
        }
        let mut keys = Vec::new();
        for key in self.by_lease.iter().filter_map(|all| all.get(&lease)).flatten() {
            if self.get(key)?.is_some_and(|current| current.lease == lease) {
                keys.push(key.clone());
            }
        }
        Ok(keys)
    }

    /// Adds a new record's key to `ordered` and `by_lease`, as far as they exist yet.
    fn update_indexes(&mut self, record: &Record) -> io::Result<()> {
        if let Some(ordered) = &mut self.ordered {
            ordered.insert(copy_key(&self.files.read(record)?));
        }
        if let Some(by_lease) = &mut self.by_lease
            && record.has_lease
        {
            let content = self.files.read(record)?;
            by_lease.entry(content.lease).or_default().insert(copy_key(&content));
        }
        Ok(())
    }
}

/// Copies the key's bytes. A clone would share its buffer with the value, and so keep the value in
/// memory.
fn copy_key(content: &KeyValue) -> Bytes {
    Bytes::copy_from_slice(&content.key)
}

fn narrow(place: usize) -> io::Result<u32> {
    u32::try_from(place).map_err(|_| io::Error::other("there are more than four billion records"))
}
