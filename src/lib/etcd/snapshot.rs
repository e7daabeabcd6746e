//! Verifies a snapshot while it streams. etcd appends the SHA-256 of the database (32 bytes).

use etcd_operator_types::{Sha256, hex};

/// The destination of a snapshot.
pub type Out<'a> = dyn tokio::io::AsyncWrite + Send + Unpin + 'a;

/// A snapshot does not end in the digest of its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "received {bytes} bytes whose SHA-256 does not match the trailing digest: the snapshot is \
     truncated or damaged"
)]
pub struct DigestMismatch {
    /// The length of the stream.
    pub bytes: u64,
}

/// Hashes all but the last 32 bytes of a stream.
#[derive(Default)]
pub struct TrailingDigest {
    hasher: Sha256,
    tail: Vec<u8>,
    bytes: u64,
}

impl TrailingDigest {
    /// Creates a digest that has seen no data.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the next chunk of the stream.
    pub fn update(&mut self, chunk: &[u8]) {
        self.bytes += chunk.len() as u64;
        self.tail.extend_from_slice(chunk);
        let surplus = self.tail.len().saturating_sub(Sha256::LENGTH);
        self.hasher.update(self.tail.drain(..surplus).as_slice());
    }

    /// Verifies the trailer. Returns the size including the trailer, and the digest in hex.
    ///
    /// # Errors
    /// When the stream was truncated or altered.
    pub fn finish(self) -> Result<(u64, String), DigestMismatch> {
        let digest = self.hasher.finalize();
        if self.tail.as_slice() == digest {
            return Ok((self.bytes, hex(&digest)));
        }
        Err(DigestMismatch { bytes: self.bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream(body: &[u8]) -> Vec<u8> {
        let mut all = body.to_vec();
        all.extend_from_slice(&Sha256::digest(body));
        all
    }

    #[test]
    fn a_complete_snapshot_is_accepted_in_any_chunking() {
        let all = stream(b"some database");
        for size in 1..all.len() {
            let mut digest = TrailingDigest::new();
            all.chunks(size).for_each(|chunk| digest.update(chunk));
            assert_eq!(digest.finish().unwrap().0, all.len() as u64);
        }
    }

    #[test]
    fn a_truncated_or_altered_snapshot_is_rejected() {
        let all = stream(b"some database");
        for cut in 0..all.len() {
            let mut digest = TrailingDigest::new();
            digest.update(&all[..cut]);
            assert!(digest.finish().is_err(), "cut at {cut}");
        }
        let mut altered = all;
        altered[3] ^= 1;
        let mut digest = TrailingDigest::new();
        digest.update(&altered);
        assert!(digest.finish().is_err());
    }
}
