//! A *chain* is a snapshot and the segments that lead from it to one revision.
//!
//! For example, a snapshot at revision 100 and the segments 91..=120 and 121..=150 are a chain to
//! any revision from 100 to 150. A [`Chain`] only names these objects. Staging it makes them local
//! files ([`Staged`]), which `fold` then combines into one plain snapshot.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use etcd_operator_etcd::client::RecordHead;
use etcd_operator_etcd::db::Db;
use etcd_operator_etcd::dial::Endpoint;
use etcd_operator_types::Timestamp;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncRead;

use super::ends::End;
use super::fold::{Fold, FoldError};
use super::part::Part;
use super::segment::Segment;
use crate::encryption::Identities;
use crate::error::Error;
use crate::location::{Location, Stored};
use crate::plain::{Expected, UnpackError, unpack};
use crate::scratch::Scratch;
use crate::scratch::directory_of;
use crate::space::{DiskReserve, SpaceCheck as _, SpaceError};
use crate::store::{Backup, Store};
use crate::take::take_plain;

/// A chain in a store.
#[derive(Clone, Debug)]
pub struct Chain {
    /// The snapshot at which the chain starts.
    pub snapshot: Backup,
    /// The segments after that, in order.
    pub segments: Vec<Segment>,
    /// The revision at which the chain ends. If it ends at a time (`cut`), this is an upper bound.
    pub revision: i64,
    pub(super) cut: Option<Cut>,
    pub(super) witness: Option<Box<Witness>>,
}

/// A later snapshot that shows whether etcd was restored by hand in the middle of a chain. Only
/// segments without tails need one: see `legacy::witness`.
#[derive(Clone, Debug)]
pub(super) struct Witness {
    /// The segments with which a recorder has resumed.
    pub(super) resumptions: Vec<Segment>,
    pub(super) snapshot: Backup,
    /// The chain to that snapshot's revision.
    pub(super) chain: Chain,
}

/// A finished snapshot in a temporary file, which is removed unless it is kept.
pub(super) struct Folded {
    file: Scratch,
    pub(super) extracted: Extracted,
}

/// The end of a chain as a time. Only the segments tell its revision, and they may need a key.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(super) struct Cut {
    pub(super) time: Timestamp,
    /// A revision that had been reached by then.
    pub(super) least: i64,
}

/// A chain in local files. Those that it has written are temporary.
pub struct Staged {
    space: DiskReserve,
    /// The file that the work is for. The temporary files are in its directory.
    out: PathBuf,
    /// The plain snapshot.
    base: Scratch,
    /// The segments that are not read in place.
    copies: Arc<File>,
    segments: Vec<Part>,
    /// The chain's last revision. With a `cut`, it rises as segments are added.
    revision: i64,
    cut: Option<StagedCut>,
    keys: Identities,
}

/// The time at which a staged chain ends.
#[derive(Clone, Copy)]
struct StagedCut {
    time: Timestamp,
    /// The highest revision that can have been reached by then.
    most: i64,
}

/// A plain snapshot of one revision.
#[derive(Clone, Debug)]
pub struct Extracted {
    /// Its revision.
    pub revision: i64,
    /// Its size in bytes.
    pub db_bytes: u64,
    /// The SHA-256 of the database, in hex.
    pub db_sha256: String,
    /// Why the nearest snapshots could not be used.
    pub skipped: Vec<String>,
    /// Where the intact part of a window ends, if that was extracted in place of a damaged end.
    pub intact_end: Option<End>,
}

impl Chain {
    pub(super) fn new(snapshot: &Backup, segments: &[&Segment], revision: i64) -> Self {
        let segments = segments.iter().copied().cloned().collect();
        Self { snapshot: snapshot.clone(), segments, revision, cut: None, witness: None }
    }

    /// Unpacks its snapshot into a temporary file beside `out`. The segments of a bucket are copied
    /// there too.
    ///
    /// # Errors
    /// When the snapshot is damaged, the store fails, or space runs out.
    pub async fn stage(
        &self,
        store: &Store,
        out: &Path,
        space: &DiskReserve,
    ) -> Result<Staged, FoldError> {
        store.keys.check(&self.snapshot.manifest.recipients)?;
        if let Some(witness) = &self.witness {
            witness.confirm(store, out, space).await?;
        }
        self.stage_files(store, out, space).await
    }

    /// Whether the store has a key for the chain's snapshot, or needs none.
    #[must_use]
    pub fn can_be_decrypted(&self, store: &Store) -> bool {
        store.keys.check(&self.snapshot.manifest.recipients).is_ok()
    }

    /// The last revision in the segments that deletes a wanted key. No older segment is read.
    ///
    /// # Errors
    /// When a segment cannot be read.
    pub async fn last_deletion(
        &self,
        store: &Store,
        is_wanted: impl Fn(&[u8]) -> bool + Send + 'static,
    ) -> Result<Option<i64>, Error> {
        let parts = Part::open(store, &Vec::from_iter(self.segments.iter().rev().cloned())).await?;
        let identities = store.keys.clone();
        let found = blocking(move || {
            for part in parts {
                let mut found = None;
                part.read::<Error>(&identities, |entry| {
                    let deletions = entry.events.iter().filter(|event| event.is_deletion);
                    let mut heads =
                        deletions.filter_map(|event| RecordHead::decode(&*event.record).ok());
                    if heads.any(|head| is_wanted(&head.key)) {
                        found = Some(entry.revision);
                    }
                    Ok(())
                })?;
                if found.is_some() {
                    return Ok(found);
                }
            }
            Ok(None)
        });
        Ok(found.await?)
    }

    /// Checks that the chain ends in the same state as the snapshot `later`. A difference is a
    /// [`FoldError::Base`].
    pub(super) async fn compare_with(
        &self,
        later: &Backup,
        store: &Store,
        out: &Path,
        space: &DiskReserve,
    ) -> Result<(), FoldError> {
        let staged = self.stage_files(store, out, space).await?;
        let later = Self::new(later, &[], self.revision).stage_files(store, out, space).await;
        let later = later.map_err(Error::from)?;
        staged.compare(&later.base()).await.map(drop)
    }

    async fn stage_files(
        &self,
        store: &Store,
        out: &Path,
        space: &DiskReserve,
    ) -> Result<Staged, FoldError> {
        let mut staged = Staged::new(out, self.revision, self.cut, &store.keys, space)?;
        // A recorder may merge or prune the segments at any time. So they are opened or copied
        // first, and the slow unpacking of the snapshot comes last.
        let parts = Part::open(store, &self.segments).await?;
        let rest = self.segments.iter().skip(parts.len());
        parts.into_iter().try_for_each(|part| staged.push(part))?;
        for segment in rest {
            staged.add(segment.clone(), store.get(&segment.name()).await?).await?;
        }
        let stored = store.read(&self.snapshot.name).await?;
        staged.unpack(stored, self.snapshot.manifest.clone().into()).await?;
        Ok(staged)
    }
}

impl Folded {
    /// Moves the snapshot to `out`, durably.
    pub(super) fn keep(self, out: &Path) -> Result<Extracted, FoldError> {
        self.file.keep(out)?;
        Ok(self.extracted)
    }
}

impl Staged {
    pub(super) fn new(
        out: &Path,
        revision: i64,
        cut: Option<Cut>,
        keys: &Identities,
        space: &DiskReserve,
    ) -> Result<Self, Error> {
        let dir = directory_of(out);
        let cannot_create =
            |error| Error::Config(format!("cannot create a file in {}: {error}", dir.display()));
        Ok(Self {
            space: DiskReserve { dir: dir.to_owned(), ..space.clone() },
            out: out.to_owned(),
            base: Scratch::beside(out).map_err(cannot_create)?,
            copies: tempfile::tempfile_in(dir).map_err(cannot_create)?.into(),
            segments: Vec::new(),
            revision: cut.map_or(revision, |cut| cut.least),
            cut: cut.map(|cut| StagedCut { time: cut.time, most: revision }),
            keys: keys.clone(),
        })
    }

    /// The revision at which it ends.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Like [`Chain::stage`], for the revisions that a member has not compacted yet.
    ///
    /// # Errors
    /// When the member fails, or space runs out.
    pub async fn of_member(
        etcd: &dyn Endpoint,
        out: &Path,
        space: &DiskReserve,
    ) -> Result<Self, FoldError> {
        let mut staged = Self::new(out, 0, None, &Identities::default(), space)?;
        staged.base = Scratch::named_beside(out)?;
        let taken = take_plain(etcd, &staged.base(), &[], &staged.space).await;
        taken.map_err(|error| Error::Source(error.to_string()))?;
        staged.revision = Db::open(&staged.base())?.revision()?;
        Ok(staged)
    }

    /// Like [`Chain::stage`], for one backup or plain snapshot.
    ///
    /// # Errors
    /// When the file is damaged or cannot be read, or space runs out.
    pub async fn of_file(
        file: &Location,
        keys: &Identities,
        out: &Path,
        space: &DiskReserve,
    ) -> Result<Self, FoldError> {
        let mut staged = Self::new(out, 0, None, keys, space)?;
        let unusable = |error: UnpackError| Error::Config(error.to_string());
        let Stored { data, manifest, .. } = file.read().await.map_err(unusable)?;
        let expected = manifest.map(Expected::from);
        let base = &mut staged.base_for_writing()?;
        let unpacked = unpack(data, &file.to_string(), expected, keys, base, &staged.space).await;
        unpacked.map_err(unusable)?;
        staged.revision = Db::open(&staged.base())?.revision()?;
        Ok(staged)
    }

    /// Runs `work` on the staged records, in a thread that may block.
    ///
    /// # Errors
    /// Those of `work`.
    pub async fn read<T: Send + 'static>(
        self,
        work: impl FnOnce(&Fold<'_>, &DiskReserve) -> Result<T, FoldError> + Send + 'static,
    ) -> Result<T, FoldError> {
        blocking(move || work(&self.fold(&self.base()), &self.space)).await
    }

    fn base(&self) -> PathBuf {
        self.base.path()
    }

    fn base_for_writing(&self) -> io::Result<tokio::fs::File> {
        Ok(self.base.file().try_clone()?.into())
    }

    fn fold<'a>(&'a self, base: &'a Path) -> Fold<'a> {
        Fold { base, segments: &self.segments, keys: &self.keys, revision: self.revision }
    }

    pub(super) async fn add(&mut self, segment: Segment, stored: Bytes) -> Result<(), FoldError> {
        self.space.check(stored.len() as u64).map_err(Error::NoSpace)?;
        let copies = Arc::clone(&self.copies);
        let part = blocking(move || Ok(Part::copy(segment, &stored, copies)?)).await?;
        Ok(self.push(part)?)
    }

    /// Appends a segment. If the chain ends at a time within that segment, `revision` advances to
    /// the last revision that was received by then.
    fn push(&mut self, part: Part) -> Result<(), Error> {
        let segment = &part.segment;
        if let Some(StagedCut { time, most }) =
            self.cut.filter(|cut| (segment.from..segment.until).contains(&cut.time))
        {
            part.read::<Error>(&self.keys, |entry| {
                if entry.time <= time.as_millis() {
                    self.revision = self.revision.max(entry.revision.min(most));
                }
                Ok(())
            })?;
        }
        self.segments.push(part);
        Ok(())
    }

    pub(super) async fn unpack(
        &self,
        stored: impl AsyncRead + Send + Unpin,
        expected: Expected,
    ) -> Result<(), FoldError> {
        let mut out = self.base_for_writing()?;
        match unpack(stored, "", Some(expected), &self.keys, &mut out, &self.space).await {
            Ok(_) => Ok(()),
            Err(UnpackError::Snapshot { source: Error::Damaged(why), .. }) => {
                Err(FoldError::Base(format!("is damaged: {why}")))
            }
            // The keys fit the manifest's recipients, as was checked before. So a key that fails
            // here means a damaged file, and not a wrong key.
            Err(UnpackError::Snapshot { source: Error::Key(_), .. }) => {
                Err(FoldError::Base("is damaged: its recipient's key does not open it".into()))
            }
            Err(UnpackError::Mismatch(_)) => {
                Err(FoldError::Base("does not match its manifest".into()))
            }
            Err(UnpackError::Snapshot { source, .. }) => Err(source.into()),
            Err(other) => Err(Error::NoSpace(SpaceError::other(other)).into()),
        }
    }

    /// Writes the snapshot of its revision. `out` appears only once it is complete and durable.
    ///
    /// # Errors
    /// When the snapshot or a segment is damaged, or space runs out.
    pub async fn write(self, out: &Path) -> Result<Extracted, FoldError> {
        self.folded().await?.keep(out)
    }

    pub(super) async fn folded(self) -> Result<Folded, FoldError> {
        // If this future is dropped, the thread finishes, and then drops its files.
        blocking(move || {
            let file = Scratch::beside(&self.out)?;
            let (db_bytes, db_sha256) =
                self.fold(&self.base()).write(file.file().try_clone()?, &self.space)?;
            let extracted = Extracted {
                revision: self.revision,
                db_bytes,
                db_sha256,
                skipped: Vec::new(),
                intact_end: None,
            };
            Ok(Folded { file, extracted })
        })
        .await
    }

    /// Reads all records, which checks that the snapshot and each segment continue one another.
    pub(super) async fn check(self) -> Result<(), FoldError> {
        blocking(move || {
            let base = self.base();
            let fold = self.fold(&base);
            fold.records(&Db::open(&base)?, fold.compacted()?, &mut |_| Ok(()))
        })
        .await
    }

    /// Checks that a later plain snapshot had the same keys, values and versions at its revision.
    /// Returns that revision, or `None` if that snapshot was compacted beyond it.
    ///
    /// # Errors
    /// When they differ, or the chain is damaged.
    pub async fn compare(self, later: &Path) -> Result<Option<i64>, FoldError> {
        let later = later.to_owned();
        blocking(move || {
            let other = Fold { segments: &[], ..self.fold(&later) };
            if other.compacted()? > self.revision {
                return Ok(None);
            }
            let folded = self.fold(&self.base()).digests()?;
            let stored = other.digests()?;
            let same = folded.iter().zip(&stored).take_while(|(a, b)| a == b).count();
            match [folded.get(same), stored.get(same)].into_iter().flatten().min() {
                None => Ok(Some(self.revision)),
                Some((revision, _)) => Err(FoldError::Base(format!(
                    "and the changes after it differ from the next snapshot, in a key that was \
                     written at revision {revision}"
                ))),
            }
        })
        .await
    }
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, FoldError> + Send + 'static,
) -> Result<T, FoldError> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}
