//! Runs kubeadm.

use std::path::{Path, PathBuf};

use etcd_operator_node::files::write_text;
use tokio::process::Command;

use crate::rebuild::error::{Result, at, failed};
use crate::rebuild::machine::{Machine, OWN_DIR, create_private};

#[derive(Clone, Copy)]
pub(super) struct Kubeadm<'a> {
    pub(super) machine: &'a Machine,
}

/// The output of a command that has succeeded.
pub(super) struct Printed {
    stdout: String,
    stderr: String,
}

impl Printed {
    /// The checks that have failed without ending the command, each as `[WARNING NAME]: TEXT`.
    pub(super) fn warnings(&self) -> impl Iterator<Item = &str> {
        self.stderr.lines().map(str::trim).filter(|line| line.starts_with("[WARNING "))
    }
}

impl Kubeadm<'_> {
    /// Runs a command that changes nothing on the machine, and returns its output.
    pub(super) async fn ask(self, words: &[&str]) -> Result<String> {
        Ok(self.run(Command::new("kubeadm").args(words), words).await?.stdout)
    }

    /// Validates a configuration, and returns it with the defaults of this machine.
    pub(super) async fn with_defaults(self, config: &str) -> Result<String> {
        let file = self.machine.path(self.write(config)?);
        self.ask(&["config", "migrate", "--old-config", &file.to_string_lossy()]).await
    }

    /// The directory with the files of the dry runs.
    pub(super) fn dry_run_dir(self) -> PathBuf {
        self.machine.work_dir().join("dry-run")
    }

    /// Runs a phase of `kubeadm init` as a dry run.
    pub(super) async fn rehearse(self, phase: &[&str], config: &str) -> Result<Printed> {
        let dir = self.dry_run_dir();
        create_private(&dir).map_err(at(&dir))?;
        let words = [&["init", "phase"], phase].concat();
        let mut command = Command::new("kubeadm");
        command.args(&words).arg("--dry-run").env("KUBEADM_INIT_DRYRUN_DIR", &dir);
        command.arg("--config").arg(self.machine.path(self.write(config)?));
        self.run(&mut command, &words).await
    }

    /// Runs a phase of `kubeadm init`.
    pub(super) async fn phase(self, phase: &[&str], config: &str) -> Result<Printed> {
        let config = format!("--config={}", self.write(config)?.display());
        self.run_on_machine(&[&["init", "phase"], phase, &[config.as_str()]].concat()).await
    }

    /// Runs a command that uses the machine's files, and returns its output.
    pub(super) async fn on_machine(self, words: &[&str]) -> Result<String> {
        Ok(self.run_on_machine(words).await?.stdout)
    }

    async fn run_on_machine(self, words: &[&str]) -> Result<Printed> {
        let mut command = Command::new("kubeadm");
        command.args(words);
        if let Some(root) = self.machine.foreign_root() {
            command.arg("--rootfs").arg(root);
        }
        self.run(&mut command, words).await
    }

    /// Returns the file's path on the machine.
    fn write(self, config: &str) -> Result<PathBuf> {
        let file = Path::new(OWN_DIR).join("work/kubeadm.yaml");
        write_text(&self.machine.path(&file), config.as_bytes()).map_err(at(&file))?;
        Ok(file)
    }

    async fn run(self, command: &mut Command, words: &[&str]) -> Result<Printed> {
        // kubeadm shares the lock, so that no second one starts if only this process is killed.
        let lock = self.machine.lock.try_clone().map_err(failed)?;
        let output = command.stdin(lock).kill_on_drop(true).output().await.map_err(|error| {
            failed(format!("cannot run kubeadm: {error}; install that of the cluster's version"))
        })?;
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        if output.status.success() {
            let stdout = String::from_utf8_lossy(&output.stdout).trim().to_owned();
            return Ok(Printed { stdout, stderr });
        }
        let name = Vec::from_iter(words.iter().copied().take_while(|word| !word.starts_with('-')));
        let lines = stderr.lines().filter(|line| !line.starts_with("To see the stack trace"));
        let details = String::from_iter(lines.map(|line| format!("\n  {}", line.trim())));
        Err(failed(format!("`kubeadm {}` failed ({}):{details}", name.join(" "), output.status)))
    }
}
