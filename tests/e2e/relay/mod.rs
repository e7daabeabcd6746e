//! API servers that reach etcd through their relays notice no fault and no operation.

mod faults;
mod operations;
