//! Tests of the test bed itself.

mod faults;
mod lanes;
mod power_cut;
mod witness;
