//! The witness must report each kind of violation.

mod loopback;
mod violations;
