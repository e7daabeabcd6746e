//! The test machine's processes and files.

use std::fs;
use std::path::{Path, PathBuf};

/// The keeper crate's example, which cargo builds next to the operator.
pub fn keeper_bin() -> PathBuf {
    let path = Path::new(env!("CARGO_BIN_EXE_etcd-operator")).with_file_name("examples/keeper");
    assert!(path.is_file(), "{} is missing: cargo build --workspace --examples", path.display());
    path
}

/// The PIDs of a process's children.
pub fn children(pid: u32) -> Vec<u32> {
    let parent = format!("\nPPid:\t{pid}\n");
    let is_child = |other: &u32| {
        fs::read_to_string(format!("/proc/{other}/status")).is_ok_and(|text| text.contains(&parent))
    };
    let entries = fs::read_dir("/proc").unwrap().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(is_child).collect()
}

/// Whether this process is the etcd on this data. The PID may have been reused.
pub fn is_etcd(pid: u32, data: &Path) -> bool {
    fs::read_to_string(format!("/proc/{pid}/cmdline"))
        .is_ok_and(|line| line.contains(&*data.display().to_string()))
}

/// Copies a data directory.
pub fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}
