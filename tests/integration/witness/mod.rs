//! The witness must report each kind of violation.

mod histories;
mod loopback;
mod violations;
