//! The byte layout of bbolt's pages. All numbers are little-endian.
//!
//! | Part | Fields, with their sizes in bytes |
//! |---|---|
//! | Page header | ID (8), type (2), number of elements (2), number of overflow pages (4) |
//! | Element of a branch | offset of the name (4), its length (4), ID of the child (8) |
//! | Element of a leaf | flags (4), offset of the name (4), its length (4), length of the value (4) |
//!
//! The elements follow the header. An offset counts from its element, and a value follows its name.
//! Each function returns `None` for a field that lies outside the page.

/// The bucket in which `mvcc` stores the revisions.
pub(super) const KEY_BUCKET: &[u8] = b"key";
/// The length of a record's name: main revision, `_`, sub revision. A tombstone has an additional
/// `t`.
pub(super) const REVISION_LEN: usize = 17;
pub(super) const MAGIC: u32 = 0xed0c_daed;
/// The version of bbolt's file format.
pub(super) const VERSION: u32 = 2;
pub(super) const BRANCH: u16 = 1;
pub(super) const LEAF: u16 = 2;
/// The type of a meta page.
pub(super) const META: u16 = 4;
/// The type of the page that lists the free pages.
pub(super) const FREE_LIST: u16 = 16;
/// What a meta page names instead of that page if no list is stored, which is etcd's default.
pub(super) const NO_FREE_LIST: u64 = u64::MAX;
/// The flag of a leaf's element that is a bucket.
pub(super) const BUCKET: u32 = 1;
/// The size of a page header. Each element after it has 16 bytes too.
pub(super) const HEADER: usize = 16;
/// The maximum depth of a tree of pages.
pub(super) const MAX_DEPTH: u32 = 64;

/// The name and the value of a leaf's element.
pub(super) fn leaf_element(page: &[u8], element: usize) -> Option<(&[u8], &[u8])> {
    let part = |at| usize::try_from(u32_at(page, element + at)?).ok();
    let name = element + part(4)?;
    let value = name + part(8)?;
    Some((page.get(name..value)?, page.get(value..value + part(12)?)?))
}

/// The first name under a branch's child, and the child's page.
pub(super) fn branch_element(page: &[u8], element: usize) -> Option<(&[u8], u64)> {
    let part = |at| usize::try_from(u32_at(page, element + at)?).ok();
    let name = element + part(0)?;
    Some((page.get(name..name + part(4)?)?, u64_at(page, element + 8)?))
}

pub(super) fn bytes_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..at.checked_add(N)?)?.try_into().ok()
}

pub(super) fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    bytes_at(bytes, at).map(u16::from_le_bytes)
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    bytes_at(bytes, at).map(u32::from_le_bytes)
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    bytes_at(bytes, at).map(u64::from_le_bytes)
}
