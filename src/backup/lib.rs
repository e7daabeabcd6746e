//! Backups of etcd: taken as a stream in constant memory, proven by reading them again, named by a manifest that is written last.
//!
//! A backup is two objects side by side, `<time>-<id>.db.zst` and `<time>-<id>.json`. What has no manifest is no backup. All stores are the
//! same here: a directory on a node is one, too.

mod aws;
mod bucket;
mod error;
mod fetch;
mod format;
mod http;
mod manifest;
mod plain;
mod report;
mod retain;
mod room;
mod store;
mod stream;
mod take;

pub use aws::{AwsProfile, AwsProfileError};
pub use bucket::{Bucket, Credentials, Encryption, GoogleKey, Hidden, Objects, Provider};
pub use error::{Error, Reason};
pub use fetch::fetch;
pub use manifest::{DATA, FORMAT, Life, Manifest, Name, timestamp};
pub use plain::{Expected, make_plain, manifest_beside, unpack, write_plain};
pub use report::report;
pub use retain::Keep;
pub use room::{DiskRoom, NoLimit, Room};
pub use store::{Backup, Listed, Store};
pub use stream::{LARGEST_SNAPSHOT, Progress, Proven, counted, prove, prove_up_to};
pub use take::{Order, Whose, clear, take};
