//! The pages of a database, for a reader that cannot rely on its tree.

use std::fs::File;

use super::format::{
    BRANCH, BUCKET, FREE_LIST, HEADER, LEAF, META, branch_element, leaf_element, u16_at, u32_at,
    u64_at,
};

/// A page with its overflow, or the start of one.
#[derive(Clone, Copy)]
pub struct Page<'a>(pub &'a [u8]);

/// An element of a leaf.
#[derive(Clone, Copy)]
pub struct Element<'a> {
    /// Its name.
    pub name: &'a [u8],
    /// Its value.
    pub value: &'a [u8],
    /// The offset of the value in the page.
    pub offset: usize,
    /// Whether the value is a bucket.
    pub is_bucket: bool,
}

/// The value of an element that is a bucket.
pub enum Bucket<'a> {
    /// The ID of its top page.
    Tree(u64),
    /// Its only page, and that page's offset in the value.
    Inline(Page<'a>, usize),
}

/// The page size and the root page according to the newer valid meta page, if there is one.
#[must_use]
pub fn size_and_root(file: &File) -> Option<(u64, u64)> {
    super::meta::read(file).ok().map(|meta| (meta.page_size, meta.root))
}

impl<'a> Page<'a> {
    /// Whether it starts with the header of a page with this ID.
    #[must_use]
    pub fn has_id(self, id: u64) -> bool {
        u64_at(self.0, 0) == Some(id)
            && matches!(u16_at(self.0, 8), Some(BRANCH | LEAF | META | FREE_LIST))
    }

    /// The number of pages that it takes with its overflow.
    #[must_use]
    pub fn span(self) -> u64 {
        1 + u64::from(u32_at(self.0, 12).unwrap_or(0))
    }

    /// The number of its elements.
    #[must_use]
    pub fn count(self) -> usize {
        u16_at(self.0, 10).map_or(0, usize::from)
    }

    /// The elements of a leaf, up to the first one that does not follow its predecessor in the page
    /// and in the order of the names.
    pub fn elements(self) -> impl Iterator<Item = Element<'a>> {
        let mut end = HEADER + self.count() * 16;
        let mut previous = None;
        self.offsets(LEAF).map_while(move |at| {
            let (name, value) = leaf_element(self.0, at)?;
            let start = at + usize::try_from(u32_at(self.0, at + 4)?).ok()?;
            let offset = start + name.len();
            let is_bucket = u32_at(self.0, at)? & BUCKET != 0;
            let follows = std::mem::replace(&mut end, offset + value.len()) == start;
            (follows && previous.replace(name) < Some(name)).then_some(Element {
                name,
                value,
                offset,
                is_bucket,
            })
        })
    }

    /// The first name under each child of a branch, and the child's ID, as far as they are in order.
    pub fn children(self) -> impl Iterator<Item = (&'a [u8], u64)> {
        let mut previous = None;
        self.offsets(BRANCH).map_while(move |at| {
            branch_element(self.0, at).filter(|(name, _)| previous.replace(*name) < Some(*name))
        })
    }

    fn offsets(self, kind: u16) -> impl Iterator<Item = usize> {
        let count = if u16_at(self.0, 8) == Some(kind) { self.count() } else { 0 };
        (0..count).map(|number| HEADER + number * 16)
    }

    pub(super) fn is_branch(self) -> bool {
        u16_at(self.0, 8) == Some(BRANCH)
    }

    /// Whether the page is a leaf. The leaf of an empty bucket has no element.
    #[must_use]
    pub fn is_leaf(self) -> bool {
        u16_at(self.0, 8) == Some(LEAF)
    }
}

impl<'a> Element<'a> {
    /// Decodes the value as a bucket. Returns `None` for a plain record or a truncated value.
    #[must_use]
    pub fn bucket(self) -> Option<Bucket<'a>> {
        Some(match u64_at(self.value, 0).filter(|_| self.is_bucket)? {
            0 => Bucket::Inline(Page(self.value.get(HEADER..)?), HEADER),
            top => Bucket::Tree(top),
        })
    }
}
