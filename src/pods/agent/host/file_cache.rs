//! Caches values that are derived from a file's content. Each reconcile reads all files, once a
//! second, and reading is cheap compared with parsing YAML or checking a signature.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use etcd_operator_types::Sha256;

/// Enough for fifty clusters on a node. A full cache is cleared.
const MAX_ENTRIES: usize = 1024;

/// Maps a path to the SHA-256 of its last content and the derived value. The content is not kept,
/// because it may be a private key.
pub(crate) struct FileCache<V>(Mutex<HashMap<PathBuf, ([u8; 32], V)>>);

impl<V> Default for FileCache<V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<V: Clone> FileCache<V> {
    /// Returns the result of `parse`, which must depend only on `content`. Errors are not cached.
    pub(crate) fn get_or_parse<E>(
        &self,
        path: &Path,
        content: &[u8],
        parse: impl FnOnce() -> Result<V, E>,
    ) -> Result<V, E> {
        // A panic cannot leave the map half updated.
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let digest = Sha256::digest(content);
        if let Some((_, value)) = lock().get(path).filter(|(known, _)| *known == digest) {
            return Ok(value.clone());
        }
        let value = parse()?;
        let mut entries = lock();
        if entries.len() >= MAX_ENTRIES {
            entries.clear();
        }
        entries.insert(path.to_owned(), (digest, value.clone()));
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_content_is_parsed_again_and_errors_are_not_cached() {
        let cache = FileCache::default();
        let get_or_parse = |content: &[u8], value: Result<u8, ()>| {
            cache.get_or_parse(Path::new("/a"), content, || value)
        };
        assert_eq!(get_or_parse(b"x", Err(())), Err(()));
        assert_eq!(get_or_parse(b"x", Ok(1)), Ok(1));
        assert_eq!(get_or_parse(b"x", Ok(2)), Ok(1), "the value is cached");
        assert_eq!(get_or_parse(b"y", Ok(3)), Ok(3));
        assert_eq!(get_or_parse(b"x", Ok(4)), Ok(4));
        assert_eq!(cache.get_or_parse(Path::new("/b"), b"x", || Ok::<_, ()>(5)), Ok(5));
    }
}
