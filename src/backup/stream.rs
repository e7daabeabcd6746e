//! The stream of a backup, and its proof.

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use async_compression::tokio::bufread::{GzipDecoder, ZstdDecoder};
use async_compression::zstd::DParameter;
use etcd_operator_etcd::snapshot::{TrailingDigest, hex};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, ReadBuf};

use crate::error::{Error, of_io};
use crate::format::{self, GZIP, HEAD, ZSTD};
use crate::room::Room;

/// How often the room is looked at, bytes.
const LOOK_EVERY: u64 = 16 << 20;
/// A frame may ask for 2²⁴ bytes of memory. That covers the zstd command up to level 19.
const WINDOW_LOG: u32 = 24;
const BUFFER: usize = 256 << 10;
/// The limit for a snapshot whose size no manifest states: eight times the largest quota.
pub const LARGEST_SNAPSHOT: u64 = 128 << 30;

/// How far a backup is, for whoever waits for it.
#[derive(Debug, Default)]
pub struct Progress {
    of: AtomicU64,
    done: AtomicU64,
    rounds: AtomicU64,
}

impl Progress {
    /// So many bytes are to come.
    pub(crate) fn begin(&self, of: u64) {
        self.done.store(0, Ordering::Relaxed);
        self.of.store(of, Ordering::Relaxed);
        self.rounds.fetch_add(1, Ordering::Relaxed);
    }

    /// Which time the data passes (1: from etcd, 2: to be proven), bytes so far, and of how many.
    #[must_use]
    pub fn now(&self) -> (u64, u64, u64) {
        (
            self.rounds.load(Ordering::Relaxed),
            self.done.load(Ordering::Relaxed),
            self.of.load(Ordering::Relaxed),
        )
    }
}

/// Counts what passes.
pub(crate) struct Counted<'p, W> {
    pub(crate) inner: W,
    pub(crate) progress: &'p Progress,
}

impl<W: AsyncWrite + Unpin> AsyncWrite for Counted<'_, W> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        let written = std::task::ready!(Pin::new(&mut self.inner).poll_write(context, data))?;
        self.progress.done.fetch_add(written as u64, Ordering::Relaxed);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Counted<'_, R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let before = into.filled().len();
        std::task::ready!(Pin::new(&mut self.inner).poll_read(context, into))?;
        let read = into.filled().len().saturating_sub(before);
        self.progress.done.fetch_add(read as u64, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

/// Counts what is read of so many bytes.
pub fn counted<'p>(
    inner: impl AsyncRead + Send + Unpin + 'p,
    of: u64,
    progress: &'p Progress,
) -> impl AsyncRead + Send + Unpin + 'p {
    progress.begin(of);
    Counted { inner, progress }
}

/// Counts what passes, and stops where there is no room.
pub(crate) struct Meter<'r, W> {
    pub(crate) inner: W,
    room: &'r dyn Room,
    bytes: u64,
    looked: u64,
    /// Why nothing more was written: the stream only knows that it could not.
    pub(crate) stopped: Option<Error>,
    /// Whether the writer has begun to finish: from there on it takes back by itself what it cannot finish, and must not be aborted.
    pub(crate) is_finishing: bool,
}

impl<'r, W> Meter<'r, W> {
    pub(crate) fn new(inner: W, room: &'r dyn Room) -> Self {
        Self { inner, room, bytes: 0, looked: 0, stopped: None, is_finishing: false }
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for Meter<'_, W> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        if self.bytes >= self.looked + LOOK_EVERY {
            self.looked = self.bytes;
            if let Err(why) = self.room.check(0) {
                self.stopped = Some(Error::Room(why.clone()));
                return Poll::Ready(Err(std::io::Error::new(std::io::ErrorKind::StorageFull, why)));
            }
        }
        let written = match std::task::ready!(Pin::new(&mut self.inner).poll_write(context, data)) {
            Ok(written) => written,
            Err(error) => {
                self.stopped = Some(of_io("cannot write the backup", &error));
                return Poll::Ready(Err(error));
            }
        };
        self.bytes += written as u64;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        self.is_finishing = true;
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

/// Hashes and counts what is read.
struct Tee<R> {
    inner: R,
    hasher: Sha256,
    bytes: u64,
}

impl<R: AsyncRead + Unpin> AsyncRead for Tee<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let before = into.filled().len();
        std::task::ready!(Pin::new(&mut self.inner).poll_read(context, into))?;
        let new = into.filled().get(before..).unwrap_or_default();
        self.hasher.update(new);
        self.bytes += new.len() as u64;
        Poll::Ready(Ok(()))
    }
}

/// What was read is a whole snapshot, as etcd wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proven {
    /// Bytes as stored.
    pub bytes: u64,
    /// SHA-256 as stored, hex.
    pub sha256: String,
    /// Bytes of etcd's snapshot, with its digest.
    pub db_bytes: u64,
    /// SHA-256 of the database, hex.
    pub db_sha256: String,
}

/// A stored snapshot that is read, decompressed.
type Read<'a> = Box<dyn AsyncRead + Send + Unpin + 'a>;

/// Reads a snapshot, compressed or not.
///
/// # Errors
/// When its beginning cannot be read.
async fn open<'a>(stored: impl AsyncRead + Send + Unpin + 'a) -> std::io::Result<Read<'a>> {
    let mut reader = BufReader::with_capacity(BUFFER, stored);
    let beginning = tokio::io::AsyncBufReadExt::fill_buf(&mut reader).await?;
    Ok(if beginning.starts_with(ZSTD) {
        let mut decoder =
            ZstdDecoder::with_params(reader, &[DParameter::window_log_max(WINDOW_LOG)]);
        // Else what follows a frame would not be read, nor found out.
        decoder.multiple_members(true);
        Box::new(decoder)
    } else if beginning.starts_with(GZIP) {
        let mut decoder = GzipDecoder::new(reader);
        decoder.multiple_members(true);
        Box::new(decoder)
    } else {
        Box::new(reader)
    })
}

/// Reads a stored snapshot to its end, hands what etcd wrote to `out`, and proves it by the digest at its end.
///
/// # Errors
/// `Damaged` when it is cut short or altered; what was written to `out` is then worthless. Else when it cannot be read or written.
pub async fn prove(
    stored: impl AsyncRead + Send + Unpin,
    out: &mut (dyn AsyncWrite + Send + Unpin),
) -> Result<Proven, Error> {
    prove_up_to(LARGEST_SNAPSHOT, stored, out).await
}

/// The same, but stops as soon as the snapshot has more than `limit` bytes.
///
/// # Errors
/// As [`prove`].
pub async fn prove_up_to(
    limit: u64,
    stored: impl AsyncRead + Send + Unpin,
    out: &mut (dyn AsyncWrite + Send + Unpin),
) -> Result<Proven, Error> {
    let cannot_write = |error| Error::Room(format!("cannot write the data that was read: {error}"));
    let mut tee = Tee { inner: stored, hasher: Sha256::new(), bytes: 0 };
    let mut digest = TrailingDigest::new();
    let mut reader = open(&mut tee).await.map_err(broken)?;
    let mut buffer = vec![0_u8; BUFFER];
    let (mut head, mut length) = (Vec::new(), 0_u64);
    loop {
        let read = reader.read(&mut buffer).await.map_err(broken)?;
        let part = buffer.get(..read).unwrap_or_default();
        if part.is_empty() {
            break;
        }
        length += part.len() as u64;
        if length > limit {
            return Err(Error::Damaged(format!("unpacks to more than the expected {limit} bytes")));
        }
        head.extend(part.iter().take(HEAD - head.len()));
        digest.update(part);
        out.write_all(part).await.map_err(cannot_write)?;
    }
    drop(reader);
    out.flush().await.map_err(cannot_write)?;
    let explain = |why| {
        format::explain(&head, length)
            .unwrap_or_else(|| format!("not a complete etcd snapshot: {why}"))
    };
    let (db_bytes, db_sha256) = digest.finish().map_err(|why| Error::Damaged(explain(why)))?;
    Ok(Proven { bytes: tee.bytes, sha256: hex(&tee.hasher.finalize()), db_bytes, db_sha256 })
}

/// A stream that breaks off is damaged, unless the store itself failed.
fn broken(error: std::io::Error) -> Error {
    if error.get_ref().is_some_and(|inner| inner.is::<object_store::Error>()) {
        return of_io("the read was interrupted", &error);
    }
    Error::Damaged(format!("cannot be read completely: {error}"))
}
