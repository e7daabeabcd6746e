//! Installation and pivot from the files of `make dist` alone.

mod chart;
mod command;
