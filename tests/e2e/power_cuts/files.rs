//! The operator's files on the nodes' disks.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use etcd_operator_etcd::yaml;
use etcd_operator_types::{Sha256, hex};
use serde_json::Value;

use crate::support::Fixture;

const DIRECTORIES: [&str; 3] =
    ["etc/kubernetes/manifests", "var/lib/etcd-operator", "var/lib/etcd"];

/// Each file and its inode. We write a file by replacing it, so this changes with each write.
pub(super) fn stamps(fixture: &Fixture) -> Vec<(u64, PathBuf)> {
    let stamp = |file: PathBuf| Some((file.symlink_metadata().ok()?.ino(), file));
    all(fixture).into_iter().filter_map(stamp).collect()
}

/// The files that have their final name and not all of their content.
pub(super) fn torn(fixture: &Fixture) -> Vec<String> {
    let binary = fixture.bed.layout.bin("etcd-operator");
    let files = all(fixture).into_iter().filter(|file| !file.is_symlink());
    let torn = files.filter(|file| !is_whole(file, &binary));
    torn.map(|file| format!("{}: {} bytes", file.display(), file.metadata().unwrap().len()))
        .collect()
}

fn is_whole(file: &Path, binary: &Path) -> bool {
    let (name, content) = (file.file_name().unwrap().to_str().unwrap(), fs::read(file).unwrap());
    match name.rsplit('.').next().unwrap() {
        "json" => serde_json::from_slice::<Value>(&content).is_ok(),
        "yaml" | "exchange" => {
            yaml::decode(&content).is_ok_and(|pod| pod["spec"]["containers"].is_array())
        }
        "crt" | "csr" | "key" => content.trim_ascii_end().ends_with(b"-----"),
        "keeper" | "relay" => content == fs::read(binary).unwrap(),
        // A snapshot ends with its SHA-256.
        "db" => {
            content.split_last_chunk::<32>().is_some_and(|(db, sum)| Sha256::digest(db)[..] == *sum)
        }
        // A backup counts once it has a manifest.
        "zst" => fs::read(file.with_extension("").with_extension("json")).ok().is_none_or(|text| {
            let manifest: Value = serde_json::from_slice(&text).unwrap_or_default();
            manifest["sha256"] == hex(&Sha256::digest(&content))
        }),
        "pod-seed" | "etcd-operator" => !content.is_empty(),
        // Empty flags, logs and temporary files.
        _ => true,
    }
}

fn all(fixture: &Fixture) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for node in fixture.bed.options().all() {
        DIRECTORIES
            .iter()
            .for_each(|dir| collect(&fixture.bed.layout.disk(&node, dir), &mut files));
    }
    files.sort();
    files
}

/// What is in a directory named `member` is etcd's own.
fn collect(dir: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            files.push(entry.path());
        } else if entry.file_name() != "member" {
            collect(&entry.path(), files);
        }
    }
}
