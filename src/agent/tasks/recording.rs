//! Records every change of the cluster into a directory on the node, for continuous backups.
//!
//! A recorder needs no API. It asks for snapshots in the status, and the controller requests them
//! like any backup, so that none coincides with a defragmentation.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_api::backup::{Recording, RecordingRequest};
use etcd_operator_api::member::BackupReport;
use etcd_operator_backup::history::{Budget, Cap, Notice, Recorder, Source, State};
use etcd_operator_backup::{DiskReserve, Error, Request, Store};
use etcd_operator_client::clock;
use etcd_operator_etcd::client::{EtcdClient, Tls};
use futures::FutureExt as _;
use tokio::task::AbortHandle;

use crate::context::MemberContext;
use crate::host::files;
use crate::member::order;
use crate::problem::Problem;

/// The recorders of one EtcdMember, by the name of their EtcdBackup.
#[derive(Default)]
pub(crate) struct Recorders(BTreeMap<String, Running>);

/// A recorder is restarted when this changes.
#[derive(Clone, PartialEq)]
struct Config {
    request: Request,
    client_url: String,
    window: Duration,
    cap: Cap,
    /// The percentage of the file system below which the kubelet evicts pods.
    threshold: u64,
}

struct Running {
    config: Config,
    state: Arc<State>,
    task: AbortHandle,
    /// The ID of the last run whose snapshot the recorder was told of.
    announced: String,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Recorders {
    pub(super) fn state(&self, backup: &str) -> Option<Arc<State>> {
        self.0.get(backup).map(|running| Arc::clone(&running.state))
    }

    /// Starts and stops recorders, and returns `status.recordings`. `backups` belongs to the same
    /// status, which therefore never has both a new snapshot and the request for it.
    pub(crate) fn reconcile(
        &mut self,
        context: &MemberContext,
        backups: &[BackupReport],
    ) -> Result<Vec<Recording>, Problem> {
        let requests = context.member.spec.recordings.iter();
        let wanted = Vec::from_iter(requests.filter_map(|request| config(context, request)));
        self.0.retain(|_, running| wanted.contains(&running.config));
        let mut reports = Vec::new();
        for config in wanted {
            let name = config.request.backup.clone();
            // An administrator may remove the directory to free space.
            files::make_dir(&context.paths().backups().join(&name), 0o700)?;
            let running = match self.0.remove(&name) {
                Some(running) => running,
                None => start(context, config)?,
            };
            let running = self.0.entry(name.clone()).or_insert(running);
            let taken = backups.iter().find(|it| it.name == name && it.taken.is_some());
            if let Some(taken) = taken.filter(|it| it.id != running.announced) {
                running.announced.clone_from(&taken.id);
                running.state.snapshot_taken();
            }
            reports.push(running.state.report(&last_report(context, name), clock::now()));
        }
        Ok(reports)
    }
}

fn last_report(context: &MemberContext, name: String) -> Recording {
    let mut reported = context.reported().flat_map(|status| &status.recordings);
    let last = reported.find(|it| it.name == name && !it.is_former());
    last.cloned().unwrap_or_else(|| blank_report(context, name))
}

pub(super) fn blank_report(context: &MemberContext, name: String) -> Recording {
    Recording {
        node: context.member.spec.node_name.clone(),
        path: context.node_paths().backups().join(&name).to_string_lossy().into_owned(),
        name,
        ..Recording::default()
    }
}

fn config(context: &MemberContext, request: &RecordingRequest) -> Option<Config> {
    let order = &context.active_seat()?.order;
    Some(Config {
        request: super::backup::describe(context, order, &request.name, &request.cluster_uid),
        client_url: order::endpoint(context, order),
        window: Duration::from_secs(request.window_seconds.unsigned_abs()),
        cap: request.size_limit.map_or(Cap::Tenth, |bytes| Cap::Bytes(bytes.unsigned_abs())),
        threshold: threshold(context.args().backup_reserve, request.eviction_percent),
    })
}

/// A reserve that the administrator has set wins over what the Node suggests.
fn threshold(reserve: u64, of_node: Option<i64>) -> u64 {
    match reserve {
        DiskReserve::PERCENT => {
            of_node.map_or(DiskReserve::EVICTION_PERCENT, |it| it.unsigned_abs().min(100))
        }
        _ => reserve,
    }
}

fn start(context: &MemberContext, config: Config) -> Result<Running, Problem> {
    let dir = context.paths().backups().join(&config.request.backup);
    let store = Store::directory(&dir).map_err(|error| Problem::node_files(error.to_string()))?;
    let budget = Budget::new(config.cap, DiskReserve::new(dir, config.threshold));
    let state = Arc::new(State::new(Some(budget)));
    let (own, shared, pki) = (config.clone(), Arc::clone(&state), context.paths().pki());
    let task = context.agent.spawn(async move {
        let Config { request, client_url, window, .. } = &own;
        let connect = || {
            let tls = Tls::read(&pki);
            async move {
                let tls =
                    tls.map_err(|it| Error::Source(format!("no client certificate: {it}")))?;
                Ok(vec![Arc::new(EtcdClient::new(client_url, &tls).await?) as Arc<dyn Source>])
            }
            .boxed()
        };
        let notify = |notice: Notice<'_>| match notice {
            Notice::Stored(_) => {}
            _ => tracing::info!(backup = request.backup, %notice, "continuous backup"),
        };
        let (store, state, window, is_standby) = (&store, &*shared, *window, &|| false);
        let (connect, notify, clock) = (&connect, &notify, clock::now);
        let recorder =
            Recorder { connect, store, is_standby, request, window, clock, state, notify };
        let _: Infallible = recorder.run_forever().await;
    });
    Ok(Running { config, state, task, announced: String::new() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_threshold_applies_unless_a_reserve_is_set() {
        assert_eq!(threshold(DiskReserve::PERCENT, None), DiskReserve::EVICTION_PERCENT);
        assert_eq!(threshold(DiskReserve::PERCENT, Some(25)), 25);
        assert_eq!(threshold(5, Some(25)), 5);
    }
}
