//! Finds the accidents among a cluster's changes, and what undoes them (see `docs/design/undo.md`).
//!
//! The [`Journal`] has the changes, as far as keys and metadata tell them. `burst` groups its
//! deletions, `select` chooses those that a [`Query`] means, and `summary` lists all changes. `object`,
//! `order` and `diff` are about whole objects, as an API server has read them.

mod burst;
pub mod diff;
mod journal;
pub mod json;
mod key;
mod meta;
pub mod object;
mod order;
mod query;
mod resource;
mod select;
mod summary;
#[cfg(test)]
mod tests;

pub use burst::classify;
pub use journal::{Changes, Deletion, Journal};
pub use key::Key;
pub use meta::Meta;
pub use object::Object;
pub use order::in_order;
pub use query::{Kind, Pattern, Query, Selector, SelectorError};
pub use resource::{Resource, encode};
pub use select::{Scope, Selection, candidates, select};
pub use summary::{Event, Summary, Verb, summarize};
