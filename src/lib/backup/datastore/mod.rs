//! The operator's own objects in a backup of the Kubernetes API's datastore.
//!
//! The datastore holds the EtcdCluster that describes it, the EtcdBackups and the operator's
//! workloads, so each backup has an old version of them. This module works on a plain snapshot,
//! before that replaces the data:
//!
//! - [`has_cluster`] checks that the snapshot is of this datastore.
//! - While etcd serves, [`OperatorObjects`] reads their present versions and puts them into it.
//! - Otherwise the present is unknown, and [`what_goes_back`] describes the old versions.
//!   Only the CAs are known from the node, and [`replace_cas`] puts them into their Secret.
//! - After all machines are lost, [`copy_edited`] removes the objects that describe them.

mod edit;
mod keys;
mod objects;
mod owner;
mod secret;
mod snapshot;
mod summary;
mod workload;

pub use edit::{Edits, copy_edited, current_values};
pub use keys::Keys;
pub use objects::{KeepError, OperatorObjects};
pub use owner::{WrongBackup, has_cluster};
pub use secret::replace_cas;
pub use snapshot::CopyError;
pub use summary::{buckets_of, cas_of, what_goes_back};
