//! Finds the accidents among a cluster's changes, and what undoes them. It does no IO.
//!
//! The first steps need only keys and metadata, and run in the pod that reads the backup:
//!
//! 1. `journal` turns etcd's records into [`Deletion`]s and edits.
//! 2. `churn` marks the changes that clients make all the time.
//! 3. `cause` finds the deletions that others follow from, such as that of their namespace.
//! 4. `burst` groups the deletions that are not routine by time. Each burst may be an accident.
//! 5. `summary` lists the changes for `history`. For `undelete`, `select` chooses the deletions that
//!    a [`Query`] means, and `candidates` those that the plugin needs to repeat that choice.
//!
//! `object`, `order` and `diff` run in the plugin, on whole objects that an API server has read.
//!
//! # Terms
//!
//! | Term | Meaning |
//! |---|---|
//! | Routine | A deletion that is part of the cluster's normal work |
//! | Churn | Changes that count as routine because a client makes them all the time |
//! | Family | Objects whose names differ only in numbers and generated parts |
//! | Burst | Deletions that are not routine, without a long pause between them |
//! | Owner | An object that another names in its `ownerReferences` |
//! | Definition | A CustomResourceDefinition (CRD) |
//! | Container | A namespace or a CRD, whose deletion deletes the objects in it |
//! | Derived | An object that Kubernetes creates again by itself, such as a ReplicaSet's pod |
//! | Transient | An object that describes the present, such as an Event or a Lease |
//! | Release | A Helm release. Its *records* are the Secrets in which Helm stores it |

mod burst;
mod candidates;
mod cause;
mod change;
mod churn;
pub mod diff;
mod journal;
mod key;
mod meta;
pub mod object;
mod order;
mod query;
mod resource;
mod select;
mod selector;
mod summary;
#[cfg(test)]
mod tests;

pub use burst::classify;
pub use candidates::candidates;
pub use change::{Burst, Changes, Deletion, Verb};
pub use journal::Journal;
pub use key::Key;
pub use meta::Meta;
pub use object::Object;
pub use order::in_order;
pub use query::{Kind, Pattern, Query};
pub use resource::{Resource, encode};
pub use select::{Scope, Selection, select};
pub use selector::{Selector, SelectorError};
pub use summary::{Event, Summary, churn_among, summarize};
