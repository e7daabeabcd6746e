//! Reads the backups that lack what a writer stores today. Every release must open them.
//!
//! | Written up to | What the files lack | Module | Job |
//! |---|---|---|---|
//! | 0.6.0 | A manifest's descent | `descent` | Converts manifests to links and claims |
//! | | | `kind` | Finds out whether a recorder has asked for a snapshot |
//! | 0.5.0 | A new history for scheduled backups after a restore by hand | `order` | Finds the lineages whose revisions order their files |
//! | 0.4.0 | A segment's tail | `versions` | Compares the versions of keys across a joint |
//! | | | `witness` | Compares a chain with the next snapshot |
//! | | A new history after etcd has gone back | `late_snapshot` | Compares a window with a later snapshot |
//!
//! A manifest gets no descent when it is parsed, because its links and claims depend on all other
//! files of the store. A tail cannot be supplied at all: it is what the recorder saw in etcd.

pub(super) mod descent;
pub(super) mod kind;
pub(super) mod late_snapshot;
mod order;
pub(super) mod versions;
pub(super) mod witness;
