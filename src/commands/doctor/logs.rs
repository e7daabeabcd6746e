//! Reads the end of the log of etcd or of the API server, wherever it is kept.
//!
//! A file in `--log-outputs` comes first. Otherwise a pod's log is in `/var/log/pods`, and a unit's in the
//! journal. The functions at the end search such a text, in etcd's JSON or its older plain format.

use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use etcd_operator_etcd::log::MAX_MESSAGE;
use etcd_operator_node::contract::StaticPod;
use etcd_operator_types::Timestamp;
use serde_json::Value;

use crate::local::{Local, Machine, Program, Runner, children};

/// Where the container runtime writes the output of pods.
pub(crate) const POD_LOGS: &str = "/var/log/pods";
const TAIL_BYTES: u64 = 4 << 20;

/// The last lines, without what the container runtime adds to them. It is empty if none are found.
pub(crate) fn tail(machine: &Machine, local: &Local) -> String {
    let outputs = local.program.list("log-outputs");
    let own = outputs.iter().find_map(|path| read(&local.program.resolve(path.as_ref()).path));
    let found = own.or_else(|| match &local.runner {
        Runner::Kubelet(manifest) => of_pod(machine, &machine.pod_in(manifest).ok()??),
        Runner::Keeper(dir) => {
            let cluster = dir.file_name()?.to_string_lossy();
            of_container(machine, &StaticPod::Member.name(&cluster), "etcd")
        }
        Runner::Unit(name) => journal(machine, name),
        Runner::Other => None,
    });
    found.unwrap_or_default()
}

/// The last lines of a static pod's latest run.
pub(crate) fn of_pod(machine: &Machine, pod: &Program) -> Option<String> {
    let container = pod.container_name()?;
    of_container(machine, pod.pod_name().unwrap_or(container), container)
}

fn of_container(machine: &Machine, pod: &str, container: &str) -> Option<String> {
    // A static pod's directory is `NAMESPACE_POD-NODE_UID`.
    let infix = format!("_{pod}-");
    let is_wanted =
        |dir: &PathBuf| dir.file_name().is_some_and(|name| name.to_string_lossy().contains(&infix));
    let pods = children(&machine.path(POD_LOGS)).into_iter().filter(is_wanted);
    let logs = pods.flat_map(|dir| children(&dir.join(container)));
    let logs = logs.filter(|file| file.extension().is_some_and(|suffix| suffix == "log"));
    let newest = logs.max_by_key(|file| file.metadata().and_then(|file| file.modified()).ok())?;
    let text = read(&newest)?;
    // A line of the runtime is `TIME STREAM FLAG TEXT`.
    Some(Vec::from_iter(text.lines().filter_map(|line| line.splitn(4, ' ').nth(3))).join("\n"))
}

/// The last error of a Kubernetes program, in its text or its JSON format.
pub(crate) fn last_kubernetes_error(log: &str) -> Option<String> {
    let error_in = |line: &str| {
        if let Ok(entry) = serde_json::from_str::<Value>(line) {
            // Only informational entries have a verbosity, and only those of etcd's client a level.
            let is_error = entry.get("v").is_none() && entry.get("level").is_none();
            let text = entry.get("err").or(entry.get("msg")).filter(|_| is_error)?;
            return Some(text.as_str()?.trim().to_owned());
        }
        if ["Error: ", "panic: ", "fatal error: ", "exec "]
            .iter()
            .any(|start| line.starts_with(start))
        {
            return Some(line.to_owned());
        }
        // An error or a fatal error is `E1231 TIME THREAD FILE:LINE] TEXT`, or the same with `F`.
        let (header, text) = line.strip_prefix(['E', 'F'])?.split_once("] ")?;
        header.starts_with(|first: char| first.is_ascii_digit()).then(|| text.to_owned())
    };
    Some(log.lines().rev().find_map(error_in)?.chars().take(MAX_MESSAGE).collect())
}

fn journal(machine: &Machine, unit: &str) -> Option<String> {
    let mut command = Command::new("journalctl");
    command.args(["--unit", unit, "--lines=2000", "--output=cat", "--no-pager", "--quiet"]);
    if !machine.is_at_own_root() {
        command.arg("--root").arg(machine.path("/"));
    }
    Some(String::from_utf8_lossy(&command.output().ok()?.stdout).into())
}

/// The end of a file.
pub(crate) fn read(path: &Path) -> Option<String> {
    let size = path.metadata().ok().filter(std::fs::Metadata::is_file)?.len();
    let mut file = std::fs::File::open(path).ok()?;
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(size.saturating_sub(TAIL_BYTES))).ok()?;
    file.take(TAIL_BYTES).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into())
}

/// What etcd has written since its last start.
pub(crate) fn last_run(log: &str) -> &str {
    let starts =
        ["\"msg\":\"Running: \"", "etcdmain: etcd Version: "].map(|start| log.rfind(start));
    starts.into_iter().flatten().max().and_then(|start| log.get(start..)).unwrap_or(log)
}

/// The last warning with an error since etcd's start. etcd logs the peers that it cannot reach, or
/// that it rejects, only as warnings.
pub(crate) fn last_warning(log: &str) -> Option<String> {
    let warning = |line: &str| {
        let Ok(entry) = serde_json::from_str::<Value>(line) else {
            return Some(line.split_once(" W | ")?.1.to_owned());
        };
        let field = |name: &str| entry.get(name).and_then(Value::as_str);
        field("error").filter(|_| field("level") == Some("warn"))?;
        let parts = ["msg", "remote-addr", "remote-peer-id", "error"].into_iter().filter_map(field);
        Some(Vec::from_iter(parts).join(": "))
    };
    Some(last_run(log).lines().rev().find_map(warning)?.chars().take(MAX_MESSAGE).collect())
}

/// The changes of the leader within the last hour.
pub(crate) fn elections(log: &str, now: Timestamp) -> u64 {
    let is_recent = |line: &&str| {
        let entry = serde_json::from_str::<Value>(line).unwrap_or_default();
        let time = entry.get("ts").and_then(Value::as_str).and_then(Timestamp::parse);
        time.is_some_and(|time| now.since(time) < Duration::from_secs(3600))
    };
    let changes = log
        .lines()
        .filter(|line| line.contains(" elected leader ") || line.contains(" changed leader "));
    changes.filter(is_recent).count() as u64
}
