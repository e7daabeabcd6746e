//! Continuous backup (see `docs/design/history.md`).
//!
//! A recorder stores every revision in segments, beside ordinary backups. A fold of a backup and the
//! segments after it is a plain snapshot of any later revision.

mod bundle;
mod catalog;
mod chain;
mod extract;
mod fold;
mod kubernetes;
mod moment;
mod part;
mod past;
mod record;
mod search;
mod segment;
mod state;
mod upkeep;

pub use catalog::{Catalog, Window, check_reported, until_recorded};
pub use chain::{Chain, Extracted, Staged};
pub use extract::{despite_merges, extract};
pub use fold::FoldError;
pub use jiff::tz::TimeZone;
pub use moment::{Moment, local_zone};
pub use past::{Answer, Change, Keys, Question};
pub use record::{Connect, Notice, RECORDING_DELAY, Recorder};
pub use search::write_past;
pub(crate) use segment::DIRECTORY;
pub use segment::{Segment, verify};
pub use state::State;
pub use upkeep::SNAPSHOTS;
