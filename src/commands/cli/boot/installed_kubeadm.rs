//! Runs this node's kubeadm. Another installer needs no kubeadm, so the version and the verdict on a
//! configuration are optional.

use std::io::{self, Write as _};
use std::process::{Command, Output, Stdio};

/// What kubeadm says about a configuration.
pub(super) enum Verdict {
    Accepted,
    /// `kubeadm init` only warns of an unknown or a repeated field.
    Warning(String),
    Rejected(String),
}

/// The version, such as `v1.34.3`.
pub(super) fn version() -> Option<String> {
    let printed = Command::new("kubeadm").args(["version", "--output=short"]).output().ok()?;
    let version = String::from_utf8(printed.stdout).ok()?.trim().to_owned();
    version.starts_with('v').then_some(version)
}

/// Runs `kubeadm config validate`. The configuration may have tokens, so it goes through no file.
pub(super) fn validate(config: &str) -> Option<Verdict> {
    let output = run(&["config", "validate", "--config=/dev/stdin"], config).ok()?;
    if output.status.success() {
        return Some(Verdict::Accepted);
    }
    let reason = reason(&output);
    let is_about_field =
        ["unknown field", "duplicate field"].iter().any(|sign| reason.contains(sign));
    Some(if is_about_field { Verdict::Warning(reason) } else { Verdict::Rejected(reason) })
}

/// Runs kubeadm with this standard input.
pub(super) fn run(args: &[&str], input: &str) -> io::Result<Output> {
    let mut kubeadm = Command::new("kubeadm")
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    if let Some(mut stdin) = kubeadm.stdin.take() {
        // A kubeadm that exits without reading gives its reason in its output.
        let _ = stdin.write_all(input.as_bytes());
    }
    kubeadm.wait_with_output()
}

/// Why kubeadm has failed.
pub(super) fn reason(output: &Output) -> String {
    let printed = String::from_utf8_lossy(&output.stderr);
    let lines = printed.lines().filter(|line| !line.starts_with("To see the stack trace"));
    Vec::from_iter(lines).join("\n")
}
