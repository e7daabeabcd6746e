//! Asks this node's kubeadm for its version, and for its verdict on a configuration. Another installer
//! needs no kubeadm, so a missing program is no error.

use std::io::Write as _;
use std::process::{Command, Stdio};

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
    let mut kubeadm = Command::new("kubeadm")
        .args(["config", "validate", "--config=/dev/stdin"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .ok()?;
    // A kubeadm that exits without reading gives its reason below.
    let _ = kubeadm.stdin.take()?.write_all(config.as_bytes());
    let output = kubeadm.wait_with_output().ok()?;
    if output.status.success() {
        return Some(Verdict::Accepted);
    }
    let printed = String::from_utf8_lossy(&output.stderr);
    let lines = printed.lines().filter(|line| !line.starts_with("To see the stack trace"));
    let reason = Vec::from_iter(lines).join("\n");
    let is_about_field =
        ["unknown field", "duplicate field"].iter().any(|sign| reason.contains(sign));
    Some(if is_about_field { Verdict::Warning(reason) } else { Verdict::Rejected(reason) })
}
