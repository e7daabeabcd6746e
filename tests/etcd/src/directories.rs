//! Temporary directories, which are removed even if the test is killed.

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use rustix::fs::{Access, StatVfsMountFlags};
use tempfile::TempDir;

const MEMORY: &str = "/dev/shm";
/// Each core runs a few tests, and each member allocates 128 MB for its log.
const BYTES_PER_CORE: u64 = 2 << 30;
/// Waits until its input closes. A process that is being killed may still create a file.
const CLEAN_UP: &str = r#"read -r _; rm -rf -- "$0" || { sleep 1; rm -rf -- "$0"; }"#;

/// A new directory. It is in memory if there is plenty of room, and otherwise in `TMPDIR`.
pub fn temp_dir() -> TempDir {
    static PARENT: LazyLock<Parent> = LazyLock::new(Parent::create);
    TempDir::with_prefix_in("", &PARENT.path).unwrap()
}

/// Holds all directories of this process.
struct Parent {
    path: PathBuf,
    _cleaner: Child,
}

impl Parent {
    fn create() -> Self {
        let base = if is_memory_usable() { MEMORY.into() } else { std::env::temp_dir() };
        let path = TempDir::with_prefix_in("fixture-", base).unwrap().keep();
        let mut cleaner = Command::new("sh");
        cleaner.args(["-c", CLEAN_UP]).arg(&path);
        cleaner.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // Ctrl-C does not reach another process group.
        Self { path, _cleaner: cleaner.process_group(0).spawn().unwrap() }
    }
}

fn is_memory_usable() -> bool {
    let Ok(memory) = rustix::fs::statvfs(MEMORY) else { return false };
    let cores = std::thread::available_parallelism().unwrap().get().clamp(2, 8) as u64;
    memory.f_bavail * memory.f_frsize >= cores * BYTES_PER_CORE
        // Keepers and relays run copies of their binary.
        && !memory.f_flag.contains(StatVfsMountFlags::NOEXEC)
        && rustix::fs::access(MEMORY, Access::WRITE_OK).is_ok()
}
