//! Continuous backup (see `docs/design/history.md`).
//!
//! A recorder stores every revision in segments, beside ordinary backups. A fold of a backup and the
//! segments after it is a plain snapshot of any later revision.

mod catalog;
mod extract;
mod fold;
mod moment;
mod record;
mod segment;
mod upkeep;

pub use catalog::{Catalog, Window};
pub use extract::{Extracted, extract};
pub use moment::{Moment, local_zone};
pub use record::{Notice, Recorder};
pub use segment::{Segment, verify};
