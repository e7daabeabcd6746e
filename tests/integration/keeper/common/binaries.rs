//! The binaries that the tests run.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The path of etcd, etcdctl or etcdutl.
pub fn etcd_bin(name: &str) -> PathBuf {
    let Some(etcd) = std::env::var_os("ETCD_BIN") else {
        panic!("set ETCD_BIN to the folder with etcd: export ETCD_BIN=$(tests/tools.sh etcd)");
    };
    let path = PathBuf::from(etcd).join(name);
    assert!(path.is_file(), "{} is missing: tests/tools.sh etcd", path.display());
    path
}

/// An etcd of another minor version: `etcd-3.5`, `etcd-3.7`.
pub fn other_etcd(name: &str) -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tools.sh");
    let built = Command::new(script).arg(name).stderr(Stdio::inherit()).output().unwrap();
    assert!(built.status.success(), "{name} was not built");
    Path::new(String::from_utf8_lossy(&built.stdout).trim()).join("etcd")
}

/// The keeper crate's example, which cargo builds next to this test.
pub fn keeper_bin() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let path = test.ancestors().nth(2).unwrap().join("examples").join("keeper");
    assert!(
        path.is_file(),
        "{} is missing: cargo build -p etcd-operator-keeper --examples",
        path.display()
    );
    path
}
