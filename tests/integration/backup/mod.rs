//! Backups in a directory and in object stores.

mod buckets;
mod common;
mod local;
mod released;
