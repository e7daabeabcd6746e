//! What fills a database: its bytes, keys and writes by resource and namespace. No value is kept.

use std::collections::HashMap;
use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::ops::ControlFlow;
use std::path::Path;

use etcd_operator_types::Bytes;
use serde::{Deserialize, Serialize};

use crate::db::{Db, DbError, Record};

/// The length of the lists of keys.
const TOP: usize = 20;
/// The limit on pairs of a resource and a namespace, to bound the memory. Further pairs count as
/// [`OTHER`].
const MAX_GROUPS: usize = 50_000;
/// The limit on remembered keys. Their table then has 71 MB, and an agent's limit is 256 MiB.
const MAX_KEYS: usize = 3_600_000;
const OTHER: &str = "(other)";
/// The API servers' `--etcd-prefix` in Kubernetes and in OpenShift.
const PREFIXES: [&str; 3] = ["/registry/", "/kubernetes.io/", "/openshift.io/"];
/// The resources that are stored under another name.
pub const RENAMED: [(&str, &str); 5] = [
    ("services/specs/", "services"),
    ("services/endpoints/", "endpoints"),
    ("minions/", "nodes"),
    ("controllers/", "replicationcontrollers"),
    ("ingress/", "ingresses"),
];
/// A relay adds a receipt to every write, so these would always be the keys that are written most.
const RECEIPTS: &[u8] = b"etcd-operator/relay/";

/// The content of a database. The four kinds of bytes add up to its size.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Usage {
    /// The newest revision.
    pub revision: i64,
    /// The revision of the last compaction. Writes are counted from here.
    pub compact_revision: i64,
    /// The size that counts against the quota.
    pub size_bytes: u64,
    /// The keys, their bytes and their writes.
    #[serde(flatten)]
    pub total: Share,
    /// The indexes, etcd's own records, and the room that is left in pages that are in use.
    pub overhead_bytes: u64,
    /// The pages that a defragmentation frees.
    pub unused_bytes: u64,
    /// Whether there are too many keys to remember, so that some old revisions count as live.
    pub is_estimate: bool,
    /// The shares of each resource in each namespace, largest first.
    pub groups: Vec<Group>,
    /// The largest keys that exist.
    pub largest: Vec<Key>,
    /// The keys with the most writes.
    pub most_written: Vec<Key>,
}

/// A part of the keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Share {
    /// The keys that exist.
    pub keys: u64,
    /// Their current revisions.
    pub live_bytes: u64,
    /// The old revisions, which a compaction frees.
    pub old_bytes: u64,
    /// The writes since the last compaction.
    pub writes: u64,
}

/// The keys of one resource in one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// The resource as kubectl takes it, or the first part of a key that is not Kubernetes's.
    pub resource: String,
    /// The namespace, if there is one.
    pub namespace: String,
    /// The keys' bytes and writes.
    #[serde(flatten)]
    pub share: Share,
}

/// One key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key {
    /// Its name.
    pub key: String,
    /// The size of one revision.
    pub bytes: u64,
    /// Its writes since the last compaction.
    pub writes: u64,
}

impl Share {
    /// The bytes of all revisions.
    #[must_use]
    pub fn bytes(self) -> u64 {
        self.live_bytes + self.old_bytes
    }

    fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.live_bytes += other.live_bytes;
        self.old_bytes += other.old_bytes;
        self.writes += other.writes;
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Share { keys, live_bytes, old_bytes, .. } = self.share;
        write!(f, "{}", self.resource)?;
        if !self.namespace.is_empty() {
            write!(f, " in namespace {}", self.namespace)?;
        }
        write!(f, " ({} in {keys} key{}", Bytes(live_bytes), if keys == 1 { "" } else { "s" })?;
        if old_bytes > live_bytes / 10 {
            write!(f, ", and {} of old revisions", Bytes(old_bytes))?;
        }
        write!(f, ")")
    }
}

impl Usage {
    /// Reads a plain snapshot or a member's database, whose etcd may be running.
    ///
    /// # Errors
    /// When the file cannot be read, or is damaged.
    pub fn of_file(path: &Path) -> Result<Self, DbError> {
        let mut db = Db::open(path)?;
        let compact_revision = db.compact_revision()?;
        let mut counter = Counter::default();
        counter.usage.compact_revision = compact_revision;
        counter.usage.revision = compact_revision;
        let totals = db.scan(|record| {
            counter.add(&record);
            ControlFlow::Continue(())
        })?;
        let mut usage = counter.finish();
        usage.size_bytes = totals.size;
        usage.unused_bytes = totals.size - totals.in_use;
        usage.overhead_bytes = totals.in_use.saturating_sub(usage.total.bytes());
        Ok(usage)
    }

    /// The sums of the groups with the same name, largest first.
    #[must_use]
    pub fn by<'a>(&'a self, name: impl Fn(&'a Group) -> &'a str) -> Vec<(&'a str, Share)> {
        let mut sums: HashMap<&str, Share> = HashMap::new();
        self.groups.iter().for_each(|group| sums.entry(name(group)).or_default().add(group.share));
        let mut sums = Vec::from_iter(sums);
        sums.sort_by_key(|(name, share)| (std::cmp::Reverse(share.bytes()), *name));
        sums
    }

    /// The resource that is largest by this measure. It is narrowed to a namespace that has more
    /// than half of it.
    #[must_use]
    pub fn top_consumer(&self, measure: fn(Share) -> u64) -> Option<Group> {
        let resources = self.by(|group| &group.resource).into_iter();
        let (resource, share) = resources.max_by_key(|(_, share)| measure(*share))?;
        let is_most = |group: &&Group| {
            group.resource == resource && measure(group.share) > measure(share) / 2
        };
        let whole = || Group { resource: resource.into(), namespace: String::new(), share };
        Some(self.groups.iter().find(is_most).cloned().unwrap_or_else(whole))
    }
}

#[derive(Default)]
struct Counter {
    usage: Usage,
    hasher: RandomState,
    /// The writes of each key so far, by its hash.
    writes: HashMap<u64, u32>,
    groups: HashMap<(String, String), Share>,
}

impl Counter {
    /// Takes the records from the newest to the oldest.
    fn add(&mut self, record: &Record) {
        self.usage.revision = self.usage.revision.max(record.revision);
        // `--bump-revision` leaves a record without a key.
        if record.key.is_empty() {
            return;
        }
        let is_write =
            record.revision > self.usage.compact_revision && !record.key.starts_with(RECEIPTS);
        let hash = self.hasher.hash_one(&record.key);
        let earlier = self.writes.get(&hash).copied();
        let is_live = earlier.is_none() && !record.is_deletion;
        let writes = earlier.unwrap_or(0).saturating_add(is_write.into());
        match earlier.is_some() || self.writes.len() < MAX_KEYS {
            true => _ = self.writes.insert(hash, writes),
            false => self.usage.is_estimate = true,
        }
        let name = String::from_utf8_lossy(&record.key);
        let bytes = record.bytes;
        let writes = u64::from(writes);
        let key = || Key { key: name.to_string(), bytes, writes };
        if is_live {
            keep_top(&mut self.usage.largest, bytes, |key| key.bytes, key);
        }
        if is_write && writes > 1 {
            self.usage.most_written.retain(|key| key.key != name);
            keep_top(&mut self.usage.most_written, writes, |key| key.writes, key);
        }
        let (live_bytes, old_bytes) = if is_live { (bytes, 0) } else { (0, bytes) };
        let share = Share { keys: is_live.into(), live_bytes, old_bytes, writes: is_write.into() };
        self.usage.total.add(share);
        let mut group = group_of(&name);
        if self.groups.len() >= MAX_GROUPS && !self.groups.contains_key(&group) {
            group =
                if group.1.is_empty() { (OTHER.into(), group.1) } else { (group.0, OTHER.into()) };
        }
        self.groups.entry(group).or_default().add(share);
    }

    fn finish(mut self) -> Usage {
        for key in &mut self.usage.largest {
            let writes = self.writes.get(&self.hasher.hash_one(key.key.as_bytes()));
            key.writes = writes.map_or(key.writes, |writes| u64::from(*writes));
        }
        let group = |((resource, namespace), share)| Group { resource, namespace, share };
        let mut groups = Vec::from_iter(self.groups.into_iter().map(group));
        groups.sort_by(|a, b| {
            let order = b.share.bytes().cmp(&a.share.bytes());
            order.then_with(|| (&a.resource, &a.namespace).cmp(&(&b.resource, &b.namespace)))
        });
        Usage { groups, ..self.usage }
    }
}

/// Inserts a key into a list in descending order, if it is among the first [`TOP`].
fn keep_top(list: &mut Vec<Key>, rank: u64, rank_of: fn(&Key) -> u64, key: impl FnOnce() -> Key) {
    let place = list.partition_point(|listed| rank_of(listed) >= rank);
    if place < TOP {
        list.insert(place, key());
        list.truncate(TOP);
    }
}

/// The resource and the namespace in `/registry/[GROUP/]RESOURCE/[NAMESPACE/]NAME`.
fn group_of(key: &str) -> (String, String) {
    let Some(path) = PREFIXES.iter().find_map(|prefix| key.strip_prefix(prefix)) else {
        let end = key.char_indices().skip(1).find(|(_, c)| *c == '/');
        let first = end.and_then(|(end, _)| key.get(..=end));
        return (first.unwrap_or(OTHER).to_owned(), String::new());
    };
    let renamed = |(old, new): &(&str, &str)| Some(((*new).to_owned(), path.strip_prefix(old)?));
    let (resource, rest) = RENAMED.iter().find_map(renamed).unwrap_or_else(|| {
        let (first, rest) = path.split_once('/').unwrap_or((path, ""));
        // Only the name of an API group has a dot.
        match rest.split_once('/').filter(|_| first.contains('.')) {
            Some((resource, rest)) => (format!("{resource}.{first}"), rest),
            None => (first.to_owned(), rest),
        }
    });
    (resource, rest.split_once('/').map(|(namespace, _)| namespace.into()).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_key_belongs_to_the_resource_that_kubectl_knows() {
        for (key, resource, namespace) in [
            ("/registry/pods/shop/web-1", "pods", "shop"),
            ("/registry/minions/cp1.example.com", "nodes", ""),
            ("/registry/services/specs/shop/web", "services", "shop"),
            ("/registry/wgpolicyk8s.io/policyreports/a/b", "policyreports.wgpolicyk8s.io", "a"),
            ("/registry/cilium.io/ciliumnodes/cp1", "ciliumnodes.cilium.io", ""),
            ("/kubernetes.io/secrets/a/b", "secrets", "a"),
            ("/registry/health", "health", ""),
            ("/calico/ipam/v2/host", "/calico/", ""),
            ("etcd-operator/marks/1", "etcd-operator/", ""),
            ("compact_rev_key", "(other)", ""),
        ] {
            assert_eq!(super::group_of(key), (resource.into(), namespace.into()), "{key}");
        }
    }
}
