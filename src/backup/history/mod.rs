//! Continuous backup (see `docs/design/history.md`).
//!
//! A recorder stores every revision in segments, beside ordinary backups. A fold of a backup and the
//! segments after it is a plain snapshot of any later revision.

mod budget;
mod bundle;
mod catalog;
mod chain;
mod extract;
mod fold;
mod former;
mod kubernetes;
mod listing;
mod merge;
mod moment;
mod part;
mod past;
pub mod pod;
mod question;
mod receive;
mod record;
mod report;
mod retain;
mod search;
mod segment;
mod source;
mod state;
mod timeline;
mod upkeep;
mod upload;

pub use budget::{Budget, Cap};
pub use catalog::{Catalog, Window, check_reported, until_recorded};
pub use chain::{Chain, Extracted, Staged};
pub use extract::{despite_merges, extract};
pub use fold::FoldError;
pub use former::former_copy;
pub use jiff::tz::TimeZone;
pub use moment::{Moment, MomentError, local_zone};
pub use question::{Answer, Change, Keys, Question, Span};
pub use record::{Connect, Notice, RECORDING_DELAY, Recorder};
pub use search::write_past;
pub use segment::{Segment, verify};
pub use source::{Changes, Source};
pub use state::{SNAPSHOTS, SnapshotSpace, State};
