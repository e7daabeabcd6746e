//! Reads the end of etcd's log, wherever it is kept.

use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use etcd_operator_etcd::log::MAX_MESSAGE;
use etcd_operator_types::Timestamp;
use serde_json::Value;

use crate::local::{Local, Machine, Runner, children};

const TAIL_BYTES: u64 = 4 << 20;

/// The last lines, without what the container runtime adds to them. It is empty if none are found.
pub(crate) fn tail(machine: &Machine, local: &Local) -> String {
    let outputs = local.program.list("log-outputs");
    let own = outputs.iter().find_map(|path| read(&local.program.resolve(path.as_ref()).path));
    let of_pod = |pod: String| {
        let text = read(&newest_log(machine, &pod)?)?;
        // A line of the runtime is `TIME STREAM FLAG TEXT`.
        Some(Vec::from_iter(text.lines().filter_map(|line| line.splitn(4, ' ').nth(3))).join("\n"))
    };
    let found = own.or_else(|| match &local.runner {
        Runner::Kubelet(_) => of_pod("_etcd-".into()),
        Runner::Keeper(dir) => of_pod(format!("_etcd-{}-", dir.file_name()?.display())),
        Runner::Unit(name) => journal(machine, name),
        Runner::Other => None,
    });
    found.unwrap_or_default()
}

fn newest_log(machine: &Machine, pod: &str) -> Option<PathBuf> {
    let is_wanted =
        |dir: &PathBuf| dir.file_name().is_some_and(|it| it.to_string_lossy().contains(pod));
    let pods = children(&machine.path("/var/log/pods")).into_iter().filter(is_wanted);
    let logs = pods.flat_map(|dir| children(&dir.join("etcd")));
    let logs = logs.filter(|file| file.extension().is_some_and(|it| it == "log"));
    logs.max_by_key(|file| file.metadata().and_then(|it| it.modified()).ok())
}

fn journal(machine: &Machine, unit: &str) -> Option<String> {
    let mut command = Command::new("journalctl");
    command.args(["--unit", unit, "--lines=2000", "--output=cat", "--no-pager", "--quiet"]);
    if !machine.is_own() {
        command.arg("--root").arg(machine.path("/"));
    }
    Some(String::from_utf8_lossy(&command.output().ok()?.stdout).into())
}

/// The end of a file.
pub(crate) fn read(path: &Path) -> Option<String> {
    let size = path.metadata().ok().filter(std::fs::Metadata::is_file)?.len();
    let (mut file, mut bytes) = (std::fs::File::open(path).ok()?, Vec::new());
    file.seek(SeekFrom::Start(size.saturating_sub(TAIL_BYTES))).ok()?;
    file.take(TAIL_BYTES).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into())
}

/// What etcd has written since its last start.
pub(crate) fn last_run(log: &str) -> &str {
    let starts = ["\"msg\":\"Running: \"", "etcdmain: etcd Version: "].map(|it| log.rfind(it));
    starts.into_iter().flatten().max().and_then(|start| log.get(start..)).unwrap_or(log)
}

/// etcd only warns of peers that it cannot reach, or that it rejects.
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
    let changes =
        log.lines().filter(|it| it.contains(" elected leader ") || it.contains(" changed leader "));
    changes.filter(is_recent).count() as u64
}
