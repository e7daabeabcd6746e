//! Where systemd finds the files of a service, and how it reads them (`systemd.unit`).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use etcd_operator_types::text;
use shlex::Shlex;

use crate::control_plane::children;

/// Where units are kept. A file hides those of the same name in later directories.
pub const DIRECTORIES: [&str; 5] = [
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];

/// The paths on the node of a service's drop-in files, in the order in which systemd applies them.
///
/// `local_path` turns a path on the node into one that this process can open.
pub fn drop_ins(service: &str, local_path: impl Fn(&str) -> PathBuf) -> Vec<String> {
    let mut by_name = BTreeMap::new();
    for dir in DIRECTORIES.map(|dir| format!("{dir}/{service}.service.d")) {
        let files = children(&local_path(&dir));
        let names = files.iter().filter_map(|file| file.file_name()?.to_str());
        for name in names.filter(|name| name.ends_with(".conf")) {
            by_name.entry(name.to_owned()).or_insert_with(|| format!("{dir}/{name}"));
        }
    }
    by_name.into_values().collect()
}

/// The content of a unit or of an environment file, if it can be read.
pub fn read_text(file: &Path) -> Option<String> {
    Some(text::decode(&std::fs::read(file).ok()?).into_owned())
}

/// The `name=value` lines. Comments go first, because one may stand between continued lines.
pub fn assignments(text: &str) -> Vec<(String, String)> {
    let lines = text.lines().map(str::trim);
    let text = Vec::from_iter(lines.filter(|line| !line.starts_with(['#', ';']))).join("\n");
    let pair = |line: &str| {
        line.split_once('=').map(|(name, value)| (name.trim().into(), value.trim().into()))
    };
    text.replace("\\\n", " ").lines().filter_map(pair).collect()
}

/// Splits at white space outside of quotes, and removes the quotes and backslashes.
pub fn words(text: &str) -> Vec<String> {
    Shlex::new(text).collect()
}
