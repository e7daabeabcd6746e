//! Adding, removing and replacing members (see `docs/design/membership.md`).

pub(crate) mod absence;
pub mod address;
pub(crate) mod bootstrap;
pub mod confirm;
pub(crate) mod evict;
pub mod growth;
pub mod numbering;
pub(crate) mod placement;
pub(crate) mod progress;
pub(crate) mod readdress;
pub(crate) mod replace;
pub(crate) mod scale_down;
pub(crate) mod scale_up;
pub(crate) mod unmanaged;
