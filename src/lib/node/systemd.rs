//! Where systemd finds the files of a service (`systemd.unit`).

use std::collections::BTreeMap;
use std::path::PathBuf;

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
