//! One-off tasks that the controller requests in an EtcdMember's spec, each under an ID.

pub(crate) mod backup;
pub(crate) mod backup_owner;
pub(crate) mod drill;
pub(crate) mod preflight;
pub(crate) mod restore;
mod unpack;
pub(crate) mod wal_check;
