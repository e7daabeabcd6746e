//! Unpacks backups, and shows the progress of reading them.

use std::io::Read as _;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_backup::{Address, DiskReserve, Identities, Location, Progress, Stage, Transfer};
use etcd_operator_client::clock;
use etcd_operator_command::moment::To;
use etcd_operator_command::output::{errln, style};
use etcd_operator_etcd::db::Db;
use etcd_operator_types::Bytes;
use indicatif::{ProgressBar, ProgressDrawTarget};

use super::error::SnapshotError;

/// Enough free space for the next log segment of an etcd on the same disk.
pub(super) const RESERVE_BYTES: u64 = 128 << 20;
/// How files that zstd, gzip and age have written begin.
const PACKED: [[u8; 2]; 3] = [[0x28, 0xb5], [0x1f, 0x8b], *b"ag"];
const REDRAW_INTERVAL: Duration = Duration::from_millis(500);
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Writes the plain snapshot of a file, or of a moment of a directory. Returns the size and the digest
/// of its database.
pub(super) async fn write_snapshot(
    backup: &Location,
    to: &To,
    keys: Identities,
    out: &Path,
    reserve: &DiskReserve,
) -> Result<(u64, String), SnapshotError> {
    if let Some(store) = to.directory(backup)? {
        let extracted = to.extract(store, keys, out, reserve).await?;
        return Ok((extracted.db_bytes, extracted.db_sha256));
    }
    let verified =
        with_bar("read", async |progress| backup.make_plain(&keys, out, reserve, progress).await);
    Ok(verified.await.map(|snapshot| (snapshot.db_bytes, snapshot.db_sha256))?)
}

/// A plain snapshot that has no name, and so disappears however this process ends.
pub(super) struct Unnamed(pub(super) std::fs::File);

impl Unnamed {
    /// Lets `write` create the snapshot below `temp_dir`, and takes its name away at once.
    pub(super) async fn create<T>(
        temp_dir: &Path,
        write: impl AsyncFnOnce(&Path, &DiskReserve) -> Result<T, etcd_operator_backup::Error>,
    ) -> Result<Self, SnapshotError> {
        let work = tempfile::Builder::new().prefix(".snapshot-").tempdir_in(temp_dir);
        let work = work.map_err(SnapshotError::file(temp_dir))?;
        let snapshot = work.path().join("snapshot.db");
        let reserve = DiskReserve { dir: temp_dir.to_owned(), percent: 0, bytes: RESERVE_BYTES };
        write(&snapshot, &reserve).await?;
        std::fs::File::open(&snapshot).map(Self).map_err(SnapshotError::file(&snapshot))
    }

    pub(super) fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }
}

/// The path, if the address is a file of this machine that is neither compressed nor encrypted, and so
/// can be read in place. A pipe is none, because it can be read only once.
pub(super) fn plain_file(address: &Address) -> Result<Option<&Path>, SnapshotError> {
    let Some(path) = address.path().filter(|path| path.is_file()) else { return Ok(None) };
    let mut magic = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(2).read_to_end(&mut magic));
    read.map_err(SnapshotError::file(path))?;
    Ok(PACKED.iter().all(|packed| *packed != *magic).then_some(path))
}

/// Checks the tree of a plain snapshot. Its digest shows only that it is what was saved.
pub(crate) fn walk(snapshot: &Path, name: &str) -> Result<(), SnapshotError> {
    let walked = Db::open(snapshot).and_then(|mut db| db.verify());
    walked.map_err(|source| SnapshotError::Unsound { name: name.to_owned(), source })
}

/// Shows the progress of `work` while it runs. `verb` names its first pass over the data; a second
/// pass verifies it.
pub(crate) async fn with_bar<T>(verb: &'static str, work: impl AsyncFnOnce(&Progress) -> T) -> T {
    let progress = Arc::new(Progress::default());
    let bar = tokio::spawn(redraw(verb, Arc::clone(&progress)));
    let result = work(&progress).await;
    bar.abort();
    // The bar must be cleared before anything else is printed.
    let _ = bar.await;
    result
}

/// Draws a bar on stderr if that is a terminal, and otherwise prints an occasional line. The bar is
/// cleared on drop.
async fn redraw(first_verb: &'static str, progress: Arc<Progress>) {
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr())
        .with_style(style("{msg} [{wide_bar}] {percent}%").progress_chars("=> "));
    loop {
        clock::sleep(if bar.is_hidden() { LOG_INTERVAL } else { REDRAW_INTERVAL }).await;
        let Transfer { stage, done, total } = progress.current();
        if total == 0 {
            continue;
        }
        let verb = if matches!(stage, Stage::Reading) { first_verb } else { "verified" };
        let text = format!("{} of {} {verb}", Bytes(done), Bytes(total));
        if bar.is_hidden() {
            errln!("{text} ({}%)", (done.saturating_mul(100) / total).min(100));
        } else {
            bar.update(|state| {
                state.set_len(total);
                state.set_pos(done.min(total));
            });
            bar.set_message(text);
        }
    }
}
