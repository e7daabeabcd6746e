//! A shell with the functions of `machines.sh`. It has its own network, and all that it has started
//! ends with it.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use etcd_operator_backup::Store;
use etcd_operator_backup::keys::{self, Node};
use etcd_operator_test_etcd::temp_dir;
use tempfile::TempDir;

use crate::history::harness::runtime;

const CHECKOUT: &str = env!("CARGO_MANIFEST_DIR");
/// The public key of the identity in the fixtures.
const RECIPIENT: &str = "age1m73s6jam29hxs4pduaywjsery0p92fpvs9snnw04r7a63rfd05cqmg8feh";

pub struct Machines {
    shell: Child,
    exit_codes: BufReader<ChildStdout>,
    dir: TempDir,
}

impl Machines {
    /// Starts the old machine's etcd and API server.
    pub fn up() -> Self {
        let directory = |name: &str| PathBuf::from(std::env::var(name).expect(name));
        Self::with_tools(&directory("KUBE_BIN"), &directory("ETCD_BIN"))
    }

    /// The same, with the programs of Kubernetes and of etcd in these directories.
    pub fn with_tools(kubernetes: &Path, etcd: &Path) -> Self {
        let dir = temp_dir();
        let mut shell = Command::new("unshare")
            .args(["--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc", "bash"])
            .env_clear()
            .env("PATH", std::env::var("PATH").unwrap())
            .envs([("KUBE_BIN", kubernetes), ("ETCD_BIN", etcd)])
            .envs([("CHECKOUT", CHECKOUT), ("RECIPIENT", RECIPIENT)])
            .env("OPERATOR", crate::operator_path())
            .env("IDENTITY", format!("{CHECKOUT}/tests/fixtures/format-3/test-key.txt"))
            .current_dir(&dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let exit_codes = BufReader::new(shell.stdout.take().unwrap());
        let mut machines = Self { shell, exit_codes, dir };
        machines.ok(r#". "$CHECKOUT/tests/integration/rebuild/machines.sh" && create_cluster"#);
        machines
    }

    /// A path below the shell's directory.
    pub fn path(&self, path: &str) -> PathBuf {
        self.dir.path().join(path)
    }

    /// Saves the old machine's keys beside the backups.
    pub fn save_keys(&self) {
        let root = self.dir.path().join("old");
        let manifests = Path::new("/etc/kubernetes/manifests");
        let bundle = keys::collect(Node { name: "cp1", root: &root, manifests }).unwrap();
        let sealed = bundle.seal("", &[RECIPIENT.to_owned()], jiff::Timestamp::now()).unwrap();
        let store = Store::directory(&self.dir.path().join("backup")).unwrap();
        runtime().block_on(keys::save(&store, &sealed)).unwrap();
    }

    /// Runs a line that must end with this code and print these phrases. Returns its output.
    #[track_caller]
    pub fn expect(&mut self, line: &str, code: u8, phrases: &[&str]) -> String {
        let stdin = self.shell.stdin.as_mut().unwrap();
        writeln!(stdin, "{{ {line}; }} < /dev/null > output 2>&1; echo $?").unwrap();
        let mut ended_with = String::new();
        self.exit_codes.read_line(&mut ended_with).unwrap();
        let output = std::fs::read_to_string(self.dir.path().join("output")).unwrap();
        println!("$ {line}\n{output}");
        assert_eq!(ended_with.trim(), code.to_string(), "{line}");
        for phrase in phrases {
            assert!(output.contains(phrase), "{line} did not print {phrase:?}");
        }
        output.trim().to_owned()
    }

    #[track_caller]
    pub fn ok(&mut self, line: &str) -> String {
        self.expect(line, 0, &[])
    }

    /// Like [`Self::expect`], for a line that must change neither the new machine nor the backup.
    #[track_caller]
    pub fn changes_nothing(&mut self, line: &str, code: u8, phrases: &[&str]) -> String {
        self.ok("fingerprint new backup > before");
        let output = self.expect(line, code, phrases);
        self.ok("fingerprint new backup | diff before -");
        output
    }

    #[track_caller]
    pub fn refuses(&mut self, line: &str, phrases: &[&str]) {
        self.changes_nothing(line, 6, phrases);
    }

    /// Reads fields of objects in kube-system.
    #[track_caller]
    pub fn get(&mut self, objects: &str, path: &str) -> String {
        self.ok(&format!("kubectl get -n kube-system {objects} -o 'jsonpath={{{path}}}'"))
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        let _ = self.shell.kill();
        let _ = self.shell.wait();
    }
}
