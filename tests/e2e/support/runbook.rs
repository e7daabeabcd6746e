//! Commands of the runbooks, run as they are written there.

use std::process::{Command, Output};

use etcd_operator_bed::layout::Node;
use etcd_operator_bed::node;

use super::{Stage, text_of};

/// Where on a node they are run, and where the files are that they name.
pub const FOLDER: &str = "var/lib";

/// A section of `docs/runbooks.md`.
pub struct Runbook {
    heading: &'static str,
    text: String,
    /// The line that says what `$recover` is.
    definition: String,
}

impl Runbook {
    /// The one with this heading.
    #[must_use]
    pub fn section(stage: &Stage, heading: &'static str) -> Self {
        let all = std::fs::read_to_string(stage.bed.layout.checkout.join("docs/runbooks.md")).unwrap();
        let (_, text) = all.split_once(&format!("\n## {heading}\n")).unwrap_or_else(|| panic!("there is no section {heading:?}"));
        let text = text.split("\n## ").next().unwrap_or_default().to_owned();
        let definition =
            all.lines().map(str::trim).find(|line| line.starts_with("recover=")).expect("$recover is defined").to_owned();
        Self { heading, text, definition }
    }

    /// Runs a command of this section as root on a node that runs, with what stands for its placeholders; what it printed if it succeeded, else what it complained of.
    #[allow(clippy::missing_errors_doc, reason = "it says so")]
    pub fn run(&self, on: &Node, command: &str, placeholders: &[(&str, &str)]) -> Result<String, String> {
        let filled = self.filled(&[command], placeholders);
        let script = format!("cd /{FOLDER} && {} && {filled}", self.definition);
        told(&on.name, &filled, &node::inside(on).unwrap().args(["bash", "-c", &script]).output().unwrap())
    }

    /// The same of commands for whoever has kubectl, on any machine; the last one does it, the others define what it uses.
    #[allow(clippy::missing_errors_doc, reason = "it says so")]
    pub fn run_with_kubectl(&self, stage: &Stage, commands: &[&str], placeholders: &[(&str, &str)]) -> Result<String, String> {
        let (filled, layout) = (self.filled(commands, placeholders), &stage.bed.layout);
        let plugin = layout.bin("kubectl-etcd");
        if !plugin.exists() {
            std::os::unix::fs::symlink(layout.bin("etcd-operator"), plugin).unwrap();
        }
        let path = format!("{}:{}", layout.path("bin").display(), std::env::var("PATH").unwrap_or_default());
        let mut command = Command::new("bash");
        command.args(["-c", &filled]).env("PATH", path).env("KUBECONFIG", layout.kubeconfig());
        told("an admin", &filled, &command.output().unwrap())
    }

    fn filled(&self, commands: &[&str], placeholders: &[(&str, &str)]) -> String {
        for command in commands {
            // In a sentence, or a line of its own, after which there may be a remark.
            let is_line =
                |line: &str| line.trim().strip_prefix(command).is_some_and(|rest| rest.is_empty() || rest.starts_with("  "));
            let is_said = self.text.contains(&format!("`{command}`")) || self.text.lines().any(is_line);
            assert!(is_said, "section {:?} does not say `{command}`", self.heading);
        }
        let filled = placeholders.iter().fold(commands.join("\n"), |script, (placeholder, value)| {
            assert!(script.contains(placeholder), "{script} has no {placeholder}");
            script.replace(placeholder, value)
        });
        assert!(!filled.contains('…'), "{filled}: a placeholder is left");
        filled
    }
}

fn told(who: &str, command: &str, out: &Output) -> Result<String, String> {
    println!("--- {who}: {command}\n{}", text_of(out));
    if out.status.success() { Ok(text_of(out)) } else { Err(text_of(out)) }
}
