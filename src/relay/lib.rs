//! The protocol of a relay between one API server and etcd's members, free of IO and clocks. `docs/design/relay.md` explains it.
//!
//! [`write`] applies a write at most once and finds out whether it did, with receipts in [`slots`]. [`home`] chooses the member
//! that gets the requests.

pub mod home;
pub mod slots;
pub mod write;

#[cfg(test)]
mod model;
