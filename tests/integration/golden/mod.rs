//! Golden tests: everything that a release offers is still offered, under the same name.
//!
//! Each test collects today's facts about one subject and compares them with a list in
//! `tests/fixtures/released/`; the README there explains the lists. When Rust names change, adapt
//! the code that collects the facts and leave the lists alone.

mod adopted;
mod binary;
mod boot;
mod cli;
mod crds;
mod deploy;
pub mod facts;
mod formats;
mod literals;
mod metrics;
mod node;
mod output;
pub mod reasons;
pub mod sources;
mod stub_objects;

use std::path::{Path, PathBuf};

/// A path in the repository.
fn repository(relative: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(relative)
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// All files below a directory, sorted.
fn files_below(dir: &Path) -> Vec<PathBuf> {
    let entries =
        std::fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let paths = entries.map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = paths
        .flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] })
        .collect();
    files.sort();
    files
}
