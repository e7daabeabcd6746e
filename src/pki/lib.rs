//! The CA of an etcd cluster, and the certificates that it signs. Agents never have its key.

mod ca;
mod inspect;
mod issuer;
mod read;

pub use ca::{Ca, Names, PkiError, Usage};
pub use inspect::{
    covers, expiries, is_due, is_same, matches, names, names_issuer, same_key, validity,
};
pub use read::{CaError, Parsed, read_file};
