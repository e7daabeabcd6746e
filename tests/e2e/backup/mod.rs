//! Backups, and restores through the API.

mod external;
mod restore;
mod scheduled;
mod suspend;
