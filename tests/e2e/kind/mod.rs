//! `make demo-kind` and the quick start, with the real kind and a real Docker engine, on a stand-in
//! for kind's node image.

mod demo;
mod host;
mod quick_start;
