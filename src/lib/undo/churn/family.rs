//! Groups objects into *families*: the objects that one client has probably made for one purpose,
//! such as `run-17` and `run-18`. They have the same resource and namespace, and their names differ
//! only in numbers, hashes and generated suffixes.
//!
//! Only keys are used, so it works for objects that are encrypted at rest too.
//!
//! Deletions that are usual in their family count as routine: `history` hides them, and `undelete`
//! skips them. So too wide a family can hide an accident, and too narrow a one lists routine work.

use std::collections::HashSet;

use crate::cause::Indexed;
use crate::key::Key;

/// The characters of the suffix that the API server appends to a `generateName`, and its length.
const SUFFIX_ALPHABET: &str = "bcdfghjklmnpqrstvwxz2456789";
const SUFFIX_LENGTH: usize = 5;
/// The length of the shortest part of a UUID.
const SHORTEST_HASH: usize = 4;

/// What the members of a family have in common.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct FamilyName<'a> {
    group: &'a str,
    resource: &'a str,
    namespace: &'a str,
    /// The constant part of each word of their names.
    pattern: Vec<&'a str>,
}

impl<'a> FamilyName<'a> {
    pub(super) fn of(Key { resource, group, namespace, name }: &'a Key) -> Self {
        Self { group, resource, namespace, pattern: words(name).map(constant_part).collect() }
    }

    pub(super) fn with_any_pattern(self) -> Self {
        Self { pattern: Vec::new(), ..self }
    }
}

/// What has happened to the members of a family.
#[derive(Default)]
pub(super) struct Family<'a> {
    /// Each member with the revision at which it was created.
    pub(super) creations: Vec<(i64, &'a Key)>,
    pub(super) deletions: Vec<Indexed<'a>>,
    /// The indexes of the deletions that were caused by deleting an owner, a namespace or a CRD.
    pub(super) consequences: HashSet<usize>,
}

impl Family<'_> {
    pub(super) fn absorb(&mut self, other: Self) {
        self.creations.extend(other.creations);
        self.deletions.extend(other.deletions);
        self.consequences.extend(other.consequences);
    }
}

pub(super) fn words(name: &str) -> impl Iterator<Item = &str> {
    name.split(|letter: char| !letter.is_ascii_alphanumeric())
}

pub(super) fn is_hash(word: &str) -> bool {
    word.len() >= SHORTEST_HASH && word.chars().all(|letter| letter.is_ascii_hexdigit())
}

fn constant_part(word: &str) -> &str {
    if is_hash(word) {
        return "";
    }
    let before_suffix = word.trim_end_matches(|letter| SUFFIX_ALPHABET.contains(letter));
    if before_suffix.is_empty() && word.len() >= SUFFIX_LENGTH {
        return "";
    }
    word.split(|letter: char| letter.is_ascii_digit()).next().unwrap_or_default()
}
