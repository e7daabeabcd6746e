//! Lists a store in bounded memory. A bucket that refuses deletions may hold millions of objects.
//!
//! The result is a [`Catalog`] of snapshots and *segments* (files of revisions). Restores and
//! pruning see only what it has. A segment's name starts with its *tag*: a *family*, which
//! identifies the backup, and the number of a *history*, which rises when etcd is restored by hand.

use std::collections::BTreeSet;

use futures::TryStreamExt as _;

use super::catalog::{Catalog, Unusable};
use super::segment::{DIRECTORY, Segment};
use super::tag::{family_in, family_of};
use crate::error::Error;
use crate::manifest::Manifest;
use crate::store::{Listing, Store};

/// The most segments of a bucket that a catalog holds, which takes about 15 MiB. The segments with
/// the highest revisions are kept.
pub(super) const MOST_SEGMENTS: usize = 100_000;
/// The number of names that a bucket returns for one request.
const PAGE: usize = 1000;

impl Catalog {
    /// Lists a store, or the one history of it that the user has chosen.
    ///
    /// # Errors
    /// When it cannot be listed, or lacks that history.
    pub async fn of(store: &Store) -> Result<Self, Error> {
        let mut catalog = Self::of_snapshots(store).await?;
        catalog.add_segments(store, |_| true).await?;
        if let Some(name) = &store.history {
            catalog.keep_history(name)?;
        }
        Ok(catalog)
    }

    /// Lists the backups that are wanted, and the segments of their families. Files without any
    /// manifest are left out, because in a shared store they may be another cluster's.
    ///
    /// # Errors
    /// When the store cannot be listed.
    pub async fn only(store: &Store, is_wanted: impl Fn(&Manifest) -> bool) -> Result<Self, Error> {
        let mut catalog = Self::of_snapshots(store).await?;
        catalog.retain_snapshots(is_wanted);
        catalog.unusable.retain(|snapshot| snapshot.manifest.is_some());
        catalog.unfinished.clear();
        let families = BTreeSet::from_iter(catalog.manifests().map(family_of));
        catalog.add_segments(store, |tag| families.contains(family_in(tag))).await?;
        Ok(catalog)
    }

    /// Lists only the snapshots, which takes few requests.
    ///
    /// # Errors
    /// When the store cannot be listed.
    pub async fn of_snapshots(store: &Store) -> Result<Self, Error> {
        let Listing { backups, damaged, unfinished } = store.list().await?;
        let mut catalog =
            Self { backups, unfinished, has_damaged: !damaged.is_empty(), ..Self::default() };
        for (name, error) in damaged {
            let why = error.to_string();
            let manifest = if matches!(error, Error::Store { .. }) {
                catalog.unread.get_or_insert(error);
                None
            } else {
                store.manifest(&name).await.ok()
            };
            catalog.unusable.push(Unusable { name, manifest, why });
        }
        catalog.sort();
        Ok(catalog)
    }

    /// Adds the segments whose tag is wanted. Returns the number of requests that this took.
    pub(super) async fn add_segments(
        &mut self,
        store: &Store,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<usize, Error> {
        let most = if store.is_local() { usize::MAX } else { MOST_SEGMENTS };
        let mut objects = store.objects_in(DIRECTORY, "");
        let mut found = Vec::new();
        let mut count = 0;
        let mut truncate = |found: &mut Vec<(Segment, u64)>| {
            if found.len() > most {
                found.select_nth_unstable_by_key(most, |(segment, _)| {
                    std::cmp::Reverse((segment.last, segment.until))
                });
                found.truncate(most);
                self.is_truncated = true;
            }
        };
        while let Some((name, size)) = objects.try_next().await? {
            count += 1;
            found.extend(
                Segment::parse(&name)
                    .filter(|segment| is_wanted(&segment.tag))
                    .map(|segment| (segment, size)),
            );
            if found.len() >= most.saturating_add(most / 4) {
                truncate(&mut found);
            }
        }
        truncate(&mut found);
        self.segments.extend(found);
        self.sort();
        Ok(1 + count / PAGE)
    }
}

/// The name from which to list, to find the tag's segments whose `after` is at least this one.
pub(super) fn offset(tag: &str, after: i64) -> String {
    format!("{DIRECTORY}/{tag}-{after:012}")
}

/// Visits the segments of a tag, and of the later histories of its family, whose names sort after
/// `offset`. A bucket yields them in that order.
pub(super) async fn visit_from(
    store: &Store,
    tag: &str,
    offset: &str,
    mut visit: impl FnMut(Segment),
) -> Result<(), Error> {
    let mut objects = store.objects_in(DIRECTORY, offset);
    while let Some((name, _)) = objects.try_next().await? {
        match Segment::parse(&name) {
            Some(segment) if *segment.tag < *tag => {}
            Some(segment) if family_in(&segment.tag) == family_in(tag) => visit(segment),
            // A bucket lists its names in order, so no segment of this family can follow.
            Some(_) if !store.is_local() => break,
            _ => {}
        }
    }
    Ok(())
}
