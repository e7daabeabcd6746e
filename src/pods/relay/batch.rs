//! Sends the frames that h2 has ready in one TLS record and one system call.
//!
//! h2 flushes after each DATA frame of more than 256 bytes. A response and its trailers would take
//! two packets, and ten events of a watch ten, each of which wakes the receiver.
//!
//! [`Batched`] buffers what h2 writes, and ignores its flushes. The connection's task polls h2
//! through [`Flusher::drive`], which flushes when that poll returns. No frame waits for a timer or
//! for a later frame.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};

use crate::lock;

/// A larger write bypasses the buffer, so the frames of a list are not copied.
const BUFFER_BYTES: usize = 8 << 10;

/// Returns the stream to give to h2, and what flushes it.
pub(crate) fn batched<S: AsyncWrite>(stream: S) -> (Batched<S>, Flusher<S>) {
    let shared = Arc::new(Mutex::new(BufWriter::with_capacity(BUFFER_BYTES, stream)));
    (Batched(Arc::clone(&shared)), Flusher(shared))
}

/// A stream that only its [`Flusher`], a full buffer or a shutdown flushes.
pub(crate) struct Batched<S>(Arc<Mutex<BufWriter<S>>>);

/// Flushes a [`Batched`] stream. The socket stays open until both are dropped.
pub(crate) struct Flusher<S>(Arc<Mutex<BufWriter<S>>>);

impl<S: AsyncWrite + Unpin> Flusher<S> {
    /// Awaits a future that writes to the stream, and flushes after each poll of it.
    ///
    /// After an error the connection must be dropped, because a second flush could repeat bytes.
    pub(crate) async fn drive<T>(&self, writer: impl Future<Output = T>) -> io::Result<T> {
        let mut writer = pin!(writer);
        poll_fn(|context| {
            let polled = writer.as_mut().poll(context);
            match Pin::new(&mut *lock(&self.0)).poll_flush(context) {
                Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
                // A full socket wakes this task again.
                Poll::Ready(Ok(())) | Poll::Pending => polled.map(Ok),
            }
        })
        .await
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Batched<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *lock(&self.0)).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *lock(&self.0)).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *lock(&self.0)).poll_shutdown(context)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Batched<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *lock(&self.0)).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn the_frames_of_one_poll_are_sent_when_it_returns() {
        let (mut stream, flusher) = batched(Vec::new());
        let sent = || lock(&flusher.0).get_ref().clone();
        let write_two_frames = async {
            for frame in [b"data", b"tail"] {
                stream.write_all(frame).await.unwrap();
                stream.flush().await.unwrap();
                assert_eq!(sent(), b"");
            }
        };
        flusher.drive(write_two_frames).await.unwrap();
        assert_eq!(sent(), b"datatail");
    }

    #[tokio::test]
    async fn a_failed_flush_is_reported() {
        let (near, far) = tokio::io::duplex(7);
        drop(far);
        let (mut stream, flusher) = batched(near);
        assert!(flusher.drive(stream.write_all(b"data")).await.is_err());
    }

    #[tokio::test]
    async fn a_slow_reader_gets_every_byte_although_the_writer_has_fallen_silent() {
        let (near, mut far) = tokio::io::duplex(7);
        let (mut stream, flusher) = batched(near);
        let frames = [vec![1; 300], vec![2; BUFFER_BYTES * 2], vec![3; 300]];
        let expected = frames.concat();
        let write_and_wait = async move {
            for frame in frames {
                stream.write_all(&frame).await.unwrap();
            }
            std::future::pending::<()>().await;
        };
        tokio::spawn(async move { flusher.drive(write_and_wait).await });
        let mut received = vec![0; expected.len()];
        let read = tokio::time::timeout(Duration::from_secs(300), far.read_exact(&mut received));
        read.await.unwrap().unwrap();
        assert_eq!(received, expected);
    }
}
