//! The child processes of the tests.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::keeper::common::kill;

/// Kills its process when dropped.
pub struct Process {
    pub child: Child,
    name: String,
    log: PathBuf,
}

impl Process {
    pub fn start(dir: &Path, name: &str, program: &Path, args: &[String]) -> Self {
        let path = dir.join(format!("{name}.log"));
        let log = File::create(&path).unwrap();
        let child = Command::new(program)
            .args(args)
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {}: {error}", program.display()));
        Self { child, name: name.to_owned(), log: path }
    }

    pub fn signal(&self, signal: rustix::process::Signal) {
        assert!(kill(self.child.id(), signal), "{} has exited", self.name);
    }

    pub fn running(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // SIGKILL also terminates a stopped process.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(&self.log).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            eprintln!(
                "--- the end of {}'s log\n{}",
                self.name,
                lines[lines.len().saturating_sub(15)..].join("\n")
            );
        }
    }
}

pub fn tool(variable: &str, what: &str, name: &str) -> PathBuf {
    let folder = std::env::var(variable).unwrap_or_else(|_| {
        panic!("set {variable} to the folder with {name}: {variable}=$(tests/tools.sh {what})")
    });
    let path = Path::new(&folder).join(name);
    assert!(
        path.exists(),
        "{} does not exist: {variable} must be what tests/tools.sh {what} prints",
        path.display()
    );
    path
}
