//! A plain snapshot, as `etcdutl snapshot restore` reads it, of a backup.

use std::path::Path;

use tokio::fs::{File, OpenOptions};
use tokio::io::AsyncRead;

use crate::stream::{LARGEST_SNAPSHOT, Meter};
use crate::{Manifest, Name, Proven, Room, prove_up_to};

/// What a manifest says about the snapshot in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expected {
    /// Its size. Unpacking stops there.
    pub db_bytes: u64,
    /// SHA-256 of the database, in hexadecimal.
    pub db_sha256: String,
}

impl From<Manifest> for Expected {
    fn from(manifest: Manifest) -> Self {
        Self { db_bytes: manifest.db_bytes, db_sha256: manifest.db_sha256 }
    }
}

/// The manifest of a stored backup; `None` where there is none, as beside a snapshot of etcdctl's.
///
/// # Errors
/// When it is there and cannot be read.
pub fn manifest_beside(file: &Path) -> Result<Option<Manifest>, String> {
    let Some(name) = file.file_name().and_then(|name| name.to_str()).and_then(Name::parse) else {
        return Ok(None);
    };
    match std::fs::read(file.with_file_name(name.manifest())) {
        Ok(json) => Manifest::read(&name, &json).map(Some).map_err(|error| error.to_string()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.to_string()),
    }
}

/// Makes a plain snapshot of a backup, or of a plain one, and proves it on the way. It gets its name once it is whole and on the disk.
///
/// # Errors
/// When it is not whole, is not the one of its manifest, or cannot be read or written, for want of room, too.
pub async fn make_plain(backup: &Path, out: &Path, room: &dyn Room) -> Result<Proven, String> {
    let stored =
        File::open(backup).await.map_err(|error| format!("{}: {error}", backup.display()))?;
    write_plain(
        stored,
        &backup.display().to_string(),
        manifest_beside(backup)?.map(Expected::from),
        out,
        room,
    )
    .await
}

/// The same for a stream, which messages call `shown`.
///
/// # Errors
/// As there.
pub async fn write_plain(
    stored: impl AsyncRead + Send + Unpin,
    shown: &str,
    expected: Option<Expected>,
    out: &Path,
    room: &dyn Room,
) -> Result<Proven, String> {
    named_once_whole(out, async |file| unpack(stored, shown, expected, file, room).await).await
}

/// The same into a file that need not outlive this process: nothing waits for the disk.
///
/// # Errors
/// As there.
pub async fn unpack(
    stored: impl AsyncRead + Send + Unpin,
    shown: &str,
    expected: Option<Expected>,
    out: &mut File,
    room: &dyn Room,
) -> Result<Proven, String> {
    let limit = expected.as_ref().map_or(LARGEST_SNAPSHOT, |expected| expected.db_bytes);
    let proven = prove_up_to(limit, stored, &mut Meter::new(out, room))
        .await
        .map_err(|error| format!("{shown}: {error}"))?;
    if expected.is_some_and(|expected| expected.db_sha256 != proven.db_sha256) {
        return Err(format!("{shown} is a valid snapshot, but does not match its manifest"));
    }
    Ok(proven)
}

async fn named_once_whole(
    out: &Path,
    write: impl AsyncFnOnce(&mut File) -> Result<Proven, String>,
) -> Result<Proven, String> {
    if out.exists() {
        return Err(format!("{} already exists; name another file", out.display()));
    }
    let cannot = |error: std::io::Error| format!("{}: {error}", out.display());
    let dir = out.parent().filter(|dir| *dir != Path::new("")).unwrap_or(Path::new("."));
    let temporary = out.with_extension("part");
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary).await;
    let mut file = file.map_err(|error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => {
            format!(
                "{} already exists: another process is writing it, or was interrupted; in the latter case, remove it",
                temporary.display()
            )
        }
        _ => cannot(error),
    })?;
    let written = async {
        let proven = write(&mut file).await?;
        file.sync_all().await.map_err(cannot)?;
        std::fs::rename(&temporary, out).map_err(cannot)?;
        std::fs::File::open(dir).and_then(|dir| dir.sync_all()).map_err(cannot)?;
        Ok(proven)
    };
    let written = written.await;
    if written.is_err() {
        let _ = std::fs::remove_file(&temporary);
    }
    written
}
