//! Reports the progress of a transfer.

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The progress of a transfer, which another task can read.
#[derive(Debug, Default)]
pub struct Progress {
    total: AtomicU64,
    done: AtomicU64,
    stages: AtomicU64,
}

impl Progress {
    /// Starts the next stage, which has `total` bytes.
    pub(crate) fn start_stage(&self, total: u64) {
        self.done.store(0, Ordering::Relaxed);
        self.total.store(total, Ordering::Relaxed);
        self.stages.fetch_add(1, Ordering::Relaxed);
    }

    /// The current stage and its progress.
    #[must_use]
    pub fn current(&self) -> Transfer {
        let stage = match self.stages.load(Ordering::Relaxed) {
            0 => Stage::NotStarted,
            1 => Stage::Reading,
            _ => Stage::Verifying,
        };
        let done = self.done.load(Ordering::Relaxed);
        let total = self.total.load(Ordering::Relaxed);
        Transfer { stage, done, total }
    }
}

/// The progress of a transfer at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The current stage.
    pub stage: Stage,
    /// The bytes of this stage that have been transferred.
    pub done: u64,
    /// The expected bytes of this stage.
    pub total: u64,
}

/// A stage of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// No data has been requested yet.
    NotStarted,
    /// The data is being read from its source.
    Reading,
    /// The stored backup is being read back.
    Verifying,
}

/// Adds the bytes that pass through it to a [`Progress`].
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

/// Starts a stage of `total` bytes, and counts the bytes read from `inner`.
pub fn counted<'p>(
    inner: impl AsyncRead + Send + Unpin + 'p,
    total: u64,
    progress: &'p Progress,
) -> impl AsyncRead + Send + Unpin + 'p {
    progress.start_stage(total);
    Counted { inner, progress }
}
