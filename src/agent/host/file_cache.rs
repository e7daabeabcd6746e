//! What was made of a file, for as long as that says the same: each pass reads all of them, once a second, and to read a file costs next to
//! nothing beside what it takes to parse YAML or to check a signature.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use sha2::{Digest, Sha256};

/// Enough for fifty clusters on a node; then it begins anew.
const PLACES: usize = 1024;

/// Of each place the SHA-256 of the last content (which may be a key: it is not kept), and what was made of it.
pub(crate) struct Memo<V>(Mutex<HashMap<PathBuf, ([u8; 32], V)>>);

impl<V> Default for Memo<V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<V: Clone> Memo<V> {
    /// What `make` makes of this content, which must depend on nothing else. Of an error nothing is kept.
    pub(crate) fn of<E>(
        &self,
        place: &Path,
        content: &[u8],
        make: impl FnOnce() -> Result<V, E>,
    ) -> Result<V, E> {
        // Nothing is left half-changed under this lock.
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let digest: [u8; 32] = Sha256::digest(content).into();
        if let Some((_, made)) = lock().get(place).filter(|(known, _)| *known == digest) {
            return Ok(made.clone());
        }
        let made = make()?;
        let mut places = lock();
        if places.len() >= PLACES {
            places.clear();
        }
        places.insert(place.to_owned(), (digest, made.clone()));
        Ok(made)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_content_is_looked_at_anew_and_an_error_is_not_kept() {
        let memo = Memo::default();
        let of = |content: &[u8], made: Result<u8, ()>| memo.of(Path::new("/a"), content, || made);
        assert_eq!(of(b"x", Err(())), Err(()));
        assert_eq!(of(b"x", Ok(1)), Ok(1));
        assert_eq!(of(b"x", Ok(2)), Ok(1), "as before");
        assert_eq!(of(b"y", Ok(3)), Ok(3));
        assert_eq!(of(b"x", Ok(4)), Ok(4));
        assert_eq!(memo.of(Path::new("/b"), b"x", || Ok::<_, ()>(5)), Ok(5));
    }
}
