//! Reads the buckets of a database in order, for copying them. Nothing may write to it meanwhile.

use super::tree::{Node, Order};
use super::{Db, DbError};

impl Db {
    /// The names of the buckets.
    ///
    /// # Errors
    /// When a page is damaged.
    pub fn buckets(&self) -> Result<Vec<Vec<u8>>, DbError> {
        let mut names = Vec::new();
        self.search_tree::<()>(&self.page(self.meta.root)?, Order::Ascending, |name, _| {
            names.push(name.to_owned());
            None
        })?;
        Ok(names)
    }

    /// Visits the names and the values of a bucket's records.
    ///
    /// # Errors
    /// When a page is damaged, or `visit` fails.
    pub fn records<E: From<DbError>>(
        &self,
        bucket: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(root) = self.bucket(bucket)? else { return Ok(()) };
        let mut previous = Vec::new();
        // The order also ends a cycle among damaged pages.
        let failure = self.search_tree(&root, Order::Ascending, |name, value| {
            if *name <= *previous {
                return Some(E::from(Node::root(&root).damaged()));
            }
            name.clone_into(&mut previous);
            visit(name, value).err()
        })?;
        failure.map_or(Ok(()), Err)
    }
}
