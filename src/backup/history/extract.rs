//! Writes a plain snapshot of one moment of a store's history.

use std::path::{Path, PathBuf};

use etcd_operator_types::Timestamp;
use jiff::tz::TimeZone;

use super::catalog::{Catalog, Window};
use super::fold::{Fold, FoldError};
use super::moment::Moment;
use super::segment::{self, Segment};
use crate::error::{Error, FailureReason};
use crate::plain::{UnpackError, unpack};
use crate::space::{DiskReserve, SpaceCheck as _, SpaceError};
use crate::store::{Backup, Store};

/// How often the store is listed, if a recorder merges the segments that are being read.
const ATTEMPTS: u32 = 3;

/// A snapshot of one moment.
#[derive(Clone, Debug)]
pub struct Extracted {
    /// Its file. It has not been synced.
    pub file: PathBuf,
    /// Its revision.
    pub revision: i64,
    /// Its size in bytes.
    pub db_bytes: u64,
    /// The SHA-256 of the database, in hex.
    pub db_sha256: String,
    /// Why newer backups could not be used.
    pub skipped: Vec<String>,
}

/// Creates the snapshot in `space.dir`, which must be an empty directory that the caller removes.
/// `zone` is for the times in errors.
///
/// # Errors
/// When the moment is in no window, a segment is damaged, no backup is usable, or space runs out.
pub async fn extract(
    store: &Store,
    moment: Moment,
    zone: &TimeZone,
    space: &DiskReserve,
) -> Result<Extracted, Error> {
    let mut attempt = 1;
    loop {
        match extract_once(store, moment, zone, space).await {
            Err(Error::Store { reason: FailureReason::StoreMissing, .. }) if attempt < ATTEMPTS => {
                attempt += 1
            }
            result => return result,
        }
    }
}

async fn extract_once(
    store: &Store,
    moment: Moment,
    zone: &TimeZone,
    space: &DiskReserve,
) -> Result<Extracted, Error> {
    let catalog = Catalog::of(store).await?;
    let window = catalog.window_of(moment, zone)?;
    let revision = match moment {
        Moment::Latest => window.last,
        Moment::Revision(revision) => revision,
        Moment::Time(time) => revision_at(store, &catalog, &window, time).await?,
    };
    let mut skipped = Vec::new();
    for backup in
        catalog.backups_of(&window.tag).rev().filter(|it| it.manifest.revision <= revision)
    {
        let Some(segments) = catalog.cover(&window.tag, backup.manifest.revision, revision) else {
            continue;
        };
        match fold(store, backup, &segments, revision, space).await {
            Ok(extracted) => return Ok(Extracted { skipped, ..extracted }),
            Err(FoldError::Base(why)) => skipped.push(format!("{} {why}", backup.name.data())),
            Err(FoldError::Other(error)) => return Err(error),
        }
    }
    Err(Error::Damaged(format!("no backup leads to revision {revision}: {}", skipped.join("; "))))
}

/// The last revision that had been received by this time.
async fn revision_at(
    store: &Store,
    catalog: &Catalog,
    window: &Window,
    time: Timestamp,
) -> Result<i64, Error> {
    let overlaps = |it: &&Segment| it.last >= window.first && it.after <= window.last;
    let begun = catalog.segments_of(&window.tag).filter(overlaps).filter(|it| it.from <= time);
    let mut revision = window.first;
    for segment in begun {
        if segment.until <= time {
            revision = revision.max(segment.last);
            continue;
        }
        segment::read::<Error>(segment, &*store.get(&segment.name()).await?, |entry| {
            revision = if entry.time <= time.as_millis() {
                revision.max(entry.revision)
            } else {
                revision
            };
            Ok(())
        })?;
    }
    Ok(revision.min(window.last))
}

async fn fold(
    store: &Store,
    backup: &Backup,
    segments: &[&Segment],
    revision: i64,
    space: &DiskReserve,
) -> Result<Extracted, FoldError> {
    let mut files = Vec::new();
    for (index, &segment) in segments.iter().enumerate() {
        let (bytes, file) = (store.get(&segment.name()).await?, space.dir.join(index.to_string()));
        space.check(bytes.len() as u64).map_err(Error::NoSpace)?;
        tokio::fs::write(&file, bytes).await?;
        files.push((segment.clone(), file));
    }
    let (base, file) = (space.dir.join("base.db"), space.dir.join("snapshot.db"));
    unpack_to(store, backup, &base, space).await?;
    let out =
        std::fs::File::options().read(true).write(true).create(true).truncate(true).open(&file)?;
    let space = space.clone();
    let folded = tokio::task::spawn_blocking(move || {
        let written = Fold { base: &base, segments: &files, revision }.write(out, &space)?;
        // The caller may need the room for a data directory.
        files.iter().map(|(_, file)| file).chain([&base]).try_for_each(std::fs::remove_file)?;
        Ok::<_, FoldError>(written)
    });
    let (db_bytes, db_sha256) = folded.await.map_err(std::io::Error::other)??;
    Ok(Extracted { file, revision, db_bytes, db_sha256, skipped: Vec::new() })
}

async fn unpack_to(
    store: &Store,
    backup: &Backup,
    file: &Path,
    space: &DiskReserve,
) -> Result<(), FoldError> {
    let (stored, mut out) = (store.read(&backup.name).await?, tokio::fs::File::create(file).await?);
    let expected = Some(backup.manifest.clone().into());
    match unpack(stored, &backup.name.data(), expected, &mut out, space).await {
        Ok(_) => Ok(()),
        Err(UnpackError::Snapshot { source: Error::Damaged(why), .. }) => {
            Err(FoldError::Base(format!("is damaged: {why}")))
        }
        Err(UnpackError::Mismatch(_)) => Err(FoldError::Base("does not match its manifest".into())),
        Err(UnpackError::Snapshot { source, .. }) => Err(source.into()),
        Err(other) => Err(Error::NoSpace(SpaceError::other(other)).into()),
    }
}
