//! Reads the buckets of a database in order, for copying them. Nothing may write to it meanwhile.

use super::scan::branch_element;
use super::{BRANCH, Db, DbError, HEADER, LEAF, MAX_DEPTH, leaf_element, u16_at, u64_at};

/// Gets the name and the value of a record.
type Visit<'a, E> = dyn FnMut(&[u8], &[u8]) -> Result<(), E> + 'a;

impl Db {
    /// The names of the buckets.
    ///
    /// # Errors
    /// When a page is damaged.
    pub fn buckets(&self) -> Result<Vec<Vec<u8>>, DbError> {
        let mut names = Vec::new();
        self.ascend::<DbError>(&self.page(self.meta.root)?, MAX_DEPTH, &mut |name, _| {
            names.push(name.to_owned());
            Ok(())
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
        self.ascend(&root, MAX_DEPTH, &mut |name, value| {
            if *name <= *previous {
                return Err(DbError::Damaged(u64_at(&root, 0).unwrap_or_default()).into());
            }
            name.clone_into(&mut previous);
            visit(name, value)
        })
    }

    fn ascend<E: From<DbError>>(
        &self,
        page: &[u8],
        depth: u32,
        visit: &mut Visit<'_, E>,
    ) -> Result<(), E> {
        let damaged = || DbError::Damaged(u64_at(page, 0).unwrap_or_default());
        let (flags, count) = u16_at(page, 8).zip(u16_at(page, 10)).ok_or_else(damaged)?;
        for element in (0..usize::from(count)).map(|n| HEADER + n * 16) {
            if flags == BRANCH && depth > 0 {
                let (_, child) = branch_element(page, element).ok_or_else(damaged)?;
                self.ascend(&self.page(child)?, depth - 1, visit)?;
            } else {
                let found = leaf_element(page, element).filter(|_| flags == LEAF);
                let (name, value) = found.ok_or_else(damaged)?;
                visit(name, value)?;
            }
        }
        Ok(())
    }
}
