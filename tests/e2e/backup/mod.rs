//! Backups, and restores through the API.

mod restore;
mod scheduled;
