//! SHA-256. It is ring's, which is much faster than the crate sha2 on a CPU without SHA instructions.

use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

/// The SHA-256 of data that arrives in parts.
pub struct Sha256(Context);

impl Sha256 {
    /// The length of a digest in bytes.
    pub const LENGTH: usize = SHA256_OUTPUT_LEN;

    /// The digest of data that is at hand as a whole.
    pub fn digest(data: impl AsRef<[u8]>) -> [u8; Self::LENGTH] {
        let mut hasher = Self::default();
        hasher.update(data);
        hasher.finalize()
    }

    /// Adds the next part.
    pub fn update(&mut self, part: impl AsRef<[u8]>) {
        self.0.update(part.as_ref());
    }

    /// The digest of all parts.
    #[must_use]
    pub fn finalize(self) -> [u8; Self::LENGTH] {
        let mut digest = [0; Self::LENGTH];
        digest.copy_from_slice(self.0.finish().as_ref());
        digest
    }
}

impl Default for Sha256 {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{hex, unhex};

    #[test]
    fn the_digest_of_the_standards_example_has_its_published_text() {
        let published = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let digest = Sha256::digest("abc");
        assert_eq!(hex(&digest), published);
        assert_eq!(unhex(published), Some(digest.to_vec()));
    }
}
