//! Backups of etcd. A backup is streamed in constant memory, verified by reading it back, and
//! committed by writing its manifest.
//!
//! A backup consists of two objects, `<time>-<id>.db.zst` and `<time>-<id>.json`. Data without a
//! manifest is not a backup. A directory on a node is treated like any other object store.

mod aws;
mod bucket;
pub mod datastore;
mod descent;
mod encryption;
mod error;
mod fetch;
mod format;
pub mod handover;
pub mod history;
mod http;
mod job;
pub mod keys;
mod location;
mod manifest;
mod plain;
mod progress;
mod prune;
mod report;
mod request;
mod retention;
mod scratch;
mod space;
mod store;
mod stream;
mod take;

pub use aws::{AwsProfile, AwsProfileError};
pub use bucket::{Bucket, Credentials, Encryption, GoogleKey, Objects, Provider, Redacted};
pub use descent::{Claim, DataHash, Descent};
pub use encryption::{ENCRYPTED, Identities, check_recipients, seal};
pub use error::{Error, FailureReason};
pub use fetch::fetch;
pub use job::{Job, Sharing};
pub use location::{Address, AddressError, BucketUrl, Location, Stored, signed_snapshot};
pub use manifest::{ClusterLineage, DATA, FORMAT, MANUAL_RUN, Manifest, Name, is_data};
pub use plain::{Expected, UnpackError, make_plain, manifest_beside, unpack, write_plain};
pub use progress::{Progress, Stage, Transfer, counted};
pub use prune::{Owner, Pruned, prune};
pub use request::Request;
pub use retention::Retention;
pub use scratch::{directory_of, remove_partial, remove_temporary_files};
pub use space::{BackupSpace, Disk, DiskReserve, FileSystem, NoLimit, SpaceCheck, SpaceError};
pub use store::{Backup, Listing, Store, Unencrypted};
pub use stream::{CHECK_EVERY_BYTES, LARGEST_SNAPSHOT, Verified, digest, verify, verify_up_to};
pub use take::{take, take_plain};
