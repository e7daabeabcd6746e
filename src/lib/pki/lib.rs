//! The CA of an etcd cluster, and the certificates that it signs.

mod ca;
mod inspect;
mod issuer;
mod read;

pub use ca::{API_SERVER, CONTROLLER, Ca, Names, PkiError, Usage, controller_request};
pub use inspect::{
    covers, expiries, is_due, is_same, matches, names, names_issuer, same_key, validity,
};
pub use read::{CaError, Parsed, key_id, read_file};
