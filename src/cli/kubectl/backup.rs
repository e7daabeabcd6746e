//! `backup` and `backups`.

use clap::Args;
use etcd_operator_api::backup::Copy;
use etcd_operator_api::{EtcdBackup, EtcdBackupSpec};
use kube::ResourceExt;
use kube::api::{ListParams, PostParams};
use serde::Serialize;

use super::api::{Failure, Here};
use super::{Progress, Verdict, ago, follow, print, print_json, stamp};
use crate::clock;
use crate::links::BACKUP;
use crate::output::{Format, Output, errln, size, table};

#[derive(Args)]
pub(super) struct Take {
    /// Name of the EtcdBackup to create, and of its directory on the nodes. Default: `manual-TIMESTAMP`.
    name: Option<String>,
    /// How long to wait. The backup continues after a timeout.
    #[arg(long, default_value_t = 1800, value_name = "SECONDS")]
    timeout: u64,
    #[command(flatten)]
    format: Format,
}

impl Take {
    pub(super) async fn run(self, here: &Here) -> Result<Verdict, Failure> {
        let cluster = here.cluster().await?.name_any();
        let name = self.name.unwrap_or_else(|| format!("manual-{}", stamp(clock::now_ms())));
        let spec = EtcdBackupSpec {
            cluster_name: cluster,
            etcd_endpoints: Vec::new(),
            client_tls_secret: String::new(),
            storage_type: Default::default(),
            backup_policy: None,
            suspend: false,
            restore_drill: None,
            node: None,
            s3: None,
            abs: None,
            gcs: None,
        };
        let api = here.api::<EtcdBackup>();
        api.create(&PostParams::default(), &EtcdBackup::new(&name, spec)).await.map_err(
            |error| match error {
                kube::Error::Api(status) if status.code == 409 => Failure::NotThere(format!(
                    "EtcdBackup {name} already exists; choose another name, or omit it"
                )),
                error => here.failure("etcdbackups", error),
            },
        )?;
        let look = async || match api.get_opt(&name).await {
            Ok(Some(backup)) => Ok(match progress(&backup) {
                Progress::UnderWay(text) => Progress::UnderWay(format!("{name}: {text}")),
                Progress::Over(verdict) => Progress::Over((verdict, backup)),
            }),
            Ok(None) => {
                Err(Failure::NotThere(format!("EtcdBackup {name} was deleted before it finished")))
            }
            // The backup goes on; etcd may have a new leader just now.
            Err(error) => Ok(Progress::UnderWay(here.failure("etcdbackups", error).to_string())),
        };
        let Some((verdict, backup)) = follow(self.timeout, look).await? else {
            errln!(
                "{name} is still in progress after {}s; follow it with `kubectl etcd backups`",
                self.timeout
            );
            return Ok(Verdict::UnderWay);
        };
        show(self.format, &[backup])?;
        Ok(verdict)
    }
}

/// How far a backup that is taken once is.
fn progress(backup: &EtcdBackup) -> Progress<Verdict> {
    let status = backup.status.clone().unwrap_or_default();
    if let Some(run) = status.run {
        let at = run.node.map(|node| format!(" on {node}")).unwrap_or_default();
        return Progress::UnderWay(format!("saving and verifying the backup{at}"));
    }
    match (status.reason.as_str(), status.succeeded) {
        ("", _) => Progress::UnderWay(
            "waiting for the controller (`kubectl etcd status` shows whether one is running)"
                .into(),
        ),
        (_, true) => Progress::Over(Verdict::Well),
        (_, false) => Progress::Over(Verdict::Unwell),
    }
}

#[derive(Args)]
pub(super) struct List {
    #[command(flatten)]
    format: Format,
}

impl List {
    pub(super) async fn run(self, here: &Here) -> Result<Verdict, Failure> {
        let mut backups: Vec<EtcdBackup> = here.list(&ListParams::default()).await?;
        backups.sort_by_key(ResourceExt::name_any);
        show(self.format, &backups)?;
        Ok(Verdict::Well)
    }
}

/// An EtcdBackup. `-o json` prints it as it stands here.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Shown {
    name: String,
    cluster: String,
    store: String,
    schedule: String,
    succeeded: bool,
    reason: String,
    message: String,
    newest: Vec<Copy>,
}

fn shown(backup: &EtcdBackup) -> Shown {
    let policy = backup.spec.backup_policy.clone().unwrap_or_default();
    let every = policy
        .backup_interval_in_second
        .filter(|seconds| *seconds > 0)
        .map(|seconds| format!("every {seconds} s"));
    let schedule = policy.schedule.or(every).unwrap_or_else(|| "once".into());
    let status = backup.status.clone().unwrap_or_default();
    Shown {
        name: backup.name_any(),
        cluster: backup.spec.cluster_name.clone(),
        store: format!("{:?}", backup.spec.storage_type),
        schedule: if backup.spec.suspend { format!("{schedule} (suspended)") } else { schedule },
        succeeded: status.succeeded,
        reason: if status.run.is_some() { "UnderWay".into() } else { status.reason },
        message: status.message,
        newest: status.newest,
    }
}

fn show(format: Format, backups: &[EtcdBackup]) -> Result<(), Failure> {
    let all: Vec<Shown> = backups.iter().map(shown).collect();
    match format.output {
        Output::Json => print_json(&all)?,
        Output::Table => print(&text(&all, clock::now_ms())),
    }
    Ok(())
}

/// A line for each place that has the newest backup; below, why others have none.
fn text(all: &[Shown], now_ms: u64) -> String {
    if all.is_empty() {
        return format!(
            "No EtcdBackups found. Take a backup with `kubectl etcd backup`, or see {BACKUP} for schedules.\n"
        );
    }
    let mut rows = vec![
        ["NAME", "SCHEDULE", "STORE", "REASON", "TAKEN", "REVISION", "SIZE", "KEPT", "NEWEST"]
            .map(str::to_owned),
    ];
    for one in all {
        let row = |copy: Option<&Copy>| {
            let of = |field: &dyn Fn(&Copy) -> String| copy.map_or_else(|| "-".into(), field);
            let place = |copy: &Copy| {
                if copy.node.is_empty() {
                    copy.taken.path.clone()
                } else {
                    format!("{}:{}", copy.node, copy.taken.path)
                }
            };
            [
                one.name.clone(),
                one.schedule.clone(),
                one.store.clone(),
                if one.reason.is_empty() { "-".into() } else { one.reason.clone() },
                of(&|copy| ago(&copy.taken.time, now_ms)),
                of(&|copy| copy.taken.revision.to_string()),
                of(&|copy| size(u64::try_from(copy.taken.bytes).unwrap_or(0))),
                of(&|copy| copy.taken.kept.map_or_else(|| "?".into(), |kept| kept.to_string())),
                of(&place),
            ]
        };
        match one.newest.as_slice() {
            [] => rows.push(row(None)),
            copies => rows.extend(copies.iter().map(|copy| row(Some(copy)))),
        }
    }
    let is_bad = |one: &&Shown| {
        !one.message.is_empty()
            && one.reason != etcd_operator_controller::BackupReason::Verified.to_string()
    };
    let why = |one: &Shown| format!("{}: {}: {}\n", one.name, one.reason, one.message);
    table(&rows) + &all.iter().filter(is_bad).map(why).collect::<String>()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const NOW: u64 = 1_767_225_600_000;

    fn backup(name: &str, policy: Value, status: Value) -> EtcdBackup {
        serde_json::from_value(
            json!({"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdBackup", "metadata": {"name": name},
            "spec": {"clusterName": "kube-etcd", "backupPolicy": policy}, "status": status}),
        )
        .unwrap()
    }

    fn copy(node: &str) -> Value {
        json!({"node": node, "path": "/var/lib/b/x.db.zst", "time": "2025-12-31T19:00:00Z", "etcdVersion": "3.6.16", "clusterID": "1", "revision": 4711,
               "bytes": 20 << 20, "dbBytes": 80 << 20, "sha256": "0", "kept": 3})
    }

    #[test]
    fn a_backup_is_over_once_it_is_proven_or_failed_and_not_while_it_runs_again() {
        let of = |status: Value| progress(&backup("b", json!(null), status));
        assert!(
            matches!(of(json!(null)), Progress::UnderWay(text) if text.contains("waiting for the controller"))
        );
        let run = json!({"id": "r", "due": "2026-01-01T00:00:00Z", "node": "cp2"});
        assert_eq!(
            of(json!({"run": run})),
            Progress::UnderWay("saving and verifying the backup on cp2".into())
        );
        assert_eq!(
            of(json!({"succeeded": true, "reason": "FewerCopies"})),
            Progress::Over(Verdict::Well)
        );
        assert_eq!(
            of(json!({"succeeded": false, "reason": "NoRoom"})),
            Progress::Over(Verdict::Unwell)
        );
        assert!(matches!(
            of(json!({"succeeded": false, "reason": "NoRoom", "run": run})),
            Progress::UnderWay(_)
        ));
    }

    #[test]
    fn the_table_has_a_line_for_each_place_and_says_why_there_is_none() {
        let nightly = json!({"succeeded": true, "reason": "Verified", "message": "revision 4711 on cp2, cp3", "newest": [copy("cp2"), copy("cp3")]});
        let full = json!({"succeeded": false, "reason": "NoRoom", "message": "cp1: NoRoom: 2 GiB are missing"});
        let all = [
            backup("nightly", json!({"schedule": "0 3 * * *"}), nightly),
            backup("now", json!(null), full),
            backup("often", json!({"backupIntervalInSecond": 60}), json!(null)),
        ];
        let all: Vec<Shown> = all.iter().map(shown).collect();
        let wanted = "\
NAME     SCHEDULE    STORE  REASON    TAKEN  REVISION  SIZE    KEPT  NEWEST
nightly  0 3 * * *   Node   Verified  5h     4711      20 MiB  3     cp2:/var/lib/b/x.db.zst
nightly  0 3 * * *   Node   Verified  5h     4711      20 MiB  3     cp3:/var/lib/b/x.db.zst
now      once        Node   NoRoom    -      -         -       -     -
often    every 60 s  Node   -         -      -         -       -     -
now: NoRoom: cp1: NoRoom: 2 GiB are missing
";
        assert_eq!(text(&all, NOW), wanted);
        assert_eq!(stamp(NOW), "20260101000000");
    }
}
