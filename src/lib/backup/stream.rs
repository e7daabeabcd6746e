//! Reads and verifies the stream of a backup.
//!
//! One pass decrypts and decompresses the stream, as far as its first bytes call for that. It
//! hashes the stored bytes for the manifest, and checks the database against the SHA-256 that etcd
//! appends to a snapshot. `SpaceGuard` stops a writer when the free space runs out.

use std::pin::Pin;
use std::task::{Context, Poll};

use async_compression::tokio::bufread::{GzipDecoder, ZstdDecoder};
use async_compression::zstd::DParameter;
use etcd_operator_etcd::snapshot::TrailingDigest;
use etcd_operator_types::{Sha256, hex};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, ReadBuf};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::encryption::Identities;
use crate::error::{Error, from_io, read_error};
use crate::format::{self, GZIP, HEAD, ZSTD};
use crate::space::{SpaceCheck, SpaceError};

/// The number of bytes between two checks of the free space.
pub const CHECK_EVERY_BYTES: u64 = 16 << 20;
/// A frame may ask for 2²⁴ bytes of memory. That covers the zstd command up to level 19.
pub(crate) const WINDOW_LOG: u32 = 24;
/// zstd's default level. It shrinks a database of Kubernetes objects to a fifth, at about 300 MB/s
/// on one core.
pub(crate) const LEVEL: i32 = 3;
const BUFFER: usize = 256 << 10;
/// The limit for a snapshot whose size no manifest states: eight times the largest quota.
pub const LARGEST_SNAPSHOT: u64 = 128 << 30;

/// A writer that checks the free space regularly, and fails when it runs out.
pub(crate) struct SpaceGuard<'r, W> {
    pub(crate) inner: W,
    space: &'r dyn SpaceCheck,
    bytes: u64,
    checked_at: u64,
    /// Why writing stopped. The stream's own error has lost that cause.
    pub(crate) stopped: Option<Error>,
    /// Whether the shutdown has started. From then on the writer cleans up after a failure itself,
    /// and must not be aborted.
    pub(crate) is_finishing: bool,
}

impl<'r, W> SpaceGuard<'r, W> {
    pub(crate) fn new(inner: W, space: &'r dyn SpaceCheck) -> Self {
        Self { inner, space, bytes: 0, checked_at: 0, stopped: None, is_finishing: false }
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for SpaceGuard<'_, W> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        let mut checked = self.space.check_size(self.bytes + data.len() as u64);
        if self.bytes >= self.checked_at + CHECK_EVERY_BYTES {
            self.checked_at = self.bytes;
            checked = checked.and_then(|()| self.space.check(0));
        }
        if let Err(error) = checked {
            let full = std::io::Error::new(std::io::ErrorKind::StorageFull, error.to_string());
            self.stopped = Some(Error::NoSpace(error));
            return Poll::Ready(Err(full));
        }
        let written = match std::task::ready!(Pin::new(&mut self.inner).poll_write(context, data)) {
            Ok(written) => written,
            Err(error) => {
                self.stopped = Some(from_io("cannot write the backup", &error));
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

/// Hashes one part of a snapshot in another thread, while the next part is decompressed.
#[derive(Default)]
struct Hashing(Option<JoinHandle<TrailingDigest>>);

impl Hashing {
    async fn add(&mut self, part: Vec<u8>) -> Result<(), Error> {
        let mut digest = self.take().await?;
        self.0 = Some(spawn_blocking(move || {
            digest.update(&part);
            digest
        }));
        Ok(())
    }

    /// Waits until all parts so far are hashed.
    async fn take(&mut self) -> Result<TrailingDigest, Error> {
        let Some(thread) = self.0.take() else { return Ok(TrailingDigest::new()) };
        thread.await.map_err(|error| from_io("cannot hash the snapshot", &error.into()))
    }
}

/// The sizes and digests of a snapshot that has been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    /// The size as stored, in bytes.
    pub bytes: u64,
    /// The SHA-256 of the stored bytes, in hex.
    pub sha256: String,
    /// The size of etcd's snapshot in bytes, including its digest.
    pub db_bytes: u64,
    /// The SHA-256 of the database, in hex.
    pub db_sha256: String,
}

/// A reader that yields the uncompressed snapshot.
type Decompressed<'a> = Box<dyn AsyncRead + Send + Unpin + 'a>;

/// Opens a snapshot, and decompresses it if necessary.
///
/// # Errors
/// When its first bytes cannot be read.
async fn open<'a>(stored: impl AsyncRead + Send + Unpin + 'a) -> std::io::Result<Decompressed<'a>> {
    let mut reader = BufReader::with_capacity(BUFFER, stored);
    let start = tokio::io::AsyncBufReadExt::fill_buf(&mut reader).await?;
    Ok(if start.starts_with(ZSTD) {
        let mut decoder =
            ZstdDecoder::with_params(reader, &[DParameter::window_log_max(WINDOW_LOG)]);
        // Otherwise, data after the first frame would be ignored.
        decoder.multiple_members(true);
        Box::new(decoder)
    } else if start.starts_with(GZIP) {
        let mut decoder = GzipDecoder::new(reader);
        decoder.multiple_members(true);
        Box::new(decoder)
    } else {
        Box::new(reader)
    })
}

/// Reads a stored snapshot, writes it uncompressed to `out`, and verifies its trailing digest.
///
/// # Errors
/// `Damaged` if it is truncated or altered, and other errors if it cannot be read or written. The
/// data in `out` must then be discarded.
pub async fn verify(
    stored: impl AsyncRead + Send + Unpin,
    out: &mut (dyn AsyncWrite + Send + Unpin),
) -> Result<Verified, Error> {
    verify_up_to(LARGEST_SNAPSHOT, stored, &Identities::default(), out).await
}

/// Like [`verify`], but decrypts, and fails as soon as the snapshot exceeds `limit` bytes.
///
/// # Errors
/// As for [`verify`].
pub async fn verify_up_to(
    limit: u64,
    stored: impl AsyncRead + Send + Unpin,
    keys: &Identities,
    out: &mut (dyn AsyncWrite + Send + Unpin),
) -> Result<Verified, Error> {
    let cannot_write = |error| Error::NoSpace(SpaceError::Write(error));
    let mut tee = Tee { inner: stored, hasher: Sha256::default(), bytes: 0 };
    let mut hashing = Hashing::default();
    let mut reader = open(keys.decrypt(&mut tee).await?).await.map_err(read_error)?;
    let mut head = Vec::new();
    let mut length = 0_u64;
    loop {
        let mut part = Vec::with_capacity(BUFFER);
        reader.read_buf(&mut part).await.map_err(read_error)?;
        if part.is_empty() {
            break;
        }
        length += part.len() as u64;
        if length > limit {
            return Err(Error::Damaged(format!("unpacks to more than the expected {limit} bytes")));
        }
        head.extend(part.iter().take(HEAD - head.len()));
        out.write_all(&part).await.map_err(cannot_write)?;
        hashing.add(part).await?;
    }
    drop(reader);
    out.flush().await.map_err(cannot_write)?;
    let explain = |why| {
        format::explain(&head, length)
            .unwrap_or_else(|| format!("not a complete etcd snapshot: {why}"))
    };
    let digest = hashing.take().await?;
    let (db_bytes, db_sha256) = digest.finish().map_err(|why| Error::Damaged(explain(why)))?;
    Ok(Verified { bytes: tee.bytes, sha256: hex(&tee.hasher.finalize()), db_bytes, db_sha256 })
}

/// Returns the size and the SHA-256 of a backup as it is stored, which needs no key.
///
/// # Errors
/// When it cannot be read.
pub async fn digest(stored: impl AsyncRead + Unpin) -> Result<(u64, String), Error> {
    let mut tee = Tee { inner: stored, hasher: Sha256::default(), bytes: 0 };
    let mut reader = BufReader::with_capacity(BUFFER, &mut tee);
    tokio::io::copy_buf(&mut reader, &mut tokio::io::sink()).await.map_err(read_error)?;
    Ok((tee.bytes, hex(&tee.hasher.finalize())))
}
