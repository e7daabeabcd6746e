//! Finds an etcd whose container has stopped. It reads Docker's files, so the daemon may be down.
//!
//! Docker has a directory for each container, with its state in `config.v2.json` and its output in
//! `ID-json.log`. The etcd that has exited last is reported, with its exit code and its last error.

use std::path::{Path, PathBuf};

use etcd_operator_etcd::log::{MAX_MESSAGE, last_error};
use etcd_operator_plan::diagnosis::Fault;
use serde_json::Value;

use crate::local::{Machine, children};
use crate::logs;

const DAEMON_SETTINGS: &str = "/etc/docker/daemon.json";
const DEFAULT_DATA_ROOT: &str = "/var/lib/docker";

/// Of the stopped containers of etcd, the one that has run last.
pub(crate) fn last_stopped(machine: &Machine) -> Option<Fault> {
    let settings = read_json(&machine.path(DAEMON_SETTINGS)).unwrap_or_default();
    let data_root = settings.get("data-root").and_then(Value::as_str).unwrap_or(DEFAULT_DATA_ROOT);
    let dirs = children(&machine.path(data_root).join("containers"));
    let containers = dirs.into_iter().filter_map(Container::read);
    let stopped = containers.filter(|container| container.is_etcd() && container.is_stopped());
    let last = stopped.max_by_key(|container| container.text("/State/FinishedAt").to_owned())?;
    let exit_code = last.record.pointer("/State/ExitCode")?.as_i64()?;
    Some(Fault::StoppedContainer {
        name: last.text("/Name").trim_start_matches('/').to_owned(),
        exit_code,
        error: last.error().filter(|_| exit_code != 0),
    })
}

struct Container {
    dir: PathBuf,
    /// What `docker inspect` shows.
    record: Value,
}

impl Container {
    fn read(dir: PathBuf) -> Option<Self> {
        Some(Self { record: read_json(&dir.join("config.v2.json"))?, dir })
    }

    fn text(&self, pointer: &str) -> &str {
        self.record.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
    }

    fn is(&self, pointer: &str) -> bool {
        self.record.pointer(pointer) == Some(&Value::Bool(true))
    }

    /// Whether the container's command is etcd. The image alone does not tell, because it also runs
    /// etcdctl. Bitnami's image starts etcd with the script `etcd/entrypoint.sh`.
    fn is_etcd(&self) -> bool {
        let program = Path::new(self.text("/Path"));
        program.ends_with("etcd") || program.ends_with("etcd/entrypoint.sh")
    }

    /// Docker counts a container that waits for its next restart as running.
    fn is_stopped(&self) -> bool {
        !self.is("/State/Running") || self.is("/State/Restarting")
    }

    /// etcd's last error, or else the last line if it is not etcd's, as when a script has failed.
    fn error(&self) -> Option<String> {
        let log = logs::read(&self.dir.join(format!("{}-json.log", self.text("/ID"))))?;
        let entries = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let output: String =
            entries.filter_map(|entry| Some(entry.get("log")?.as_str()?.to_owned())).collect();
        last_error(logs::last_run(&output)).or_else(|| {
            let line = output.lines().last().filter(|line| !line.starts_with('{'))?;
            Some(line.chars().take(MAX_MESSAGE).collect())
        })
    }
}

fn read_json(path: &Path) -> Option<Value> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}
