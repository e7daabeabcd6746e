//! `backup` creates an EtcdBackup without a schedule, and waits for its only run. `backups` lists all.
//!
//! Both print from the EtcdBackups' status, and read no store: a table of the newest snapshots, and for
//! continuous backups a second one with the times that each copy can restore.
//!
//! A *copy* is what one node or one bucket holds of a backup. A *window* is a span of time in which
//! every moment can be restored.

use std::time::Duration;

use clap::Args;
use etcd_operator_api::backup::BackupReason;
use etcd_operator_api::backup::{Copy, Recording};
use etcd_operator_api::{EtcdBackup, EtcdBackupSpec, EtcdCluster};
use etcd_operator_backup::history::{Moment, TimeZone, local_zone};
use etcd_operator_client::clock;
use etcd_operator_client::installation::default_backup;
use etcd_operator_command::links::BACKUP;
use etcd_operator_command::output::{Format, Output, errln, print, table};
use etcd_operator_command::timeout::parse_seconds;
use etcd_operator_types::{Bytes, Timestamp};
use kube::ResourceExt;
use kube::api::{ListParams, PostParams};
use serde::Serialize;
use serde_json::json;

use super::error::KubectlError;
use super::format::{age, name_suffix, print_json};
use super::lease;
use super::recorders::{self, Agents};
use super::session::Session;
use super::stranded::mark_stranded_copies;
use super::verdict::Verdict;
use super::wait::{Operation, WAITING_FOR_CONTROLLER, follow};

#[derive(Args)]
pub(crate) struct Take {
    /// Name of the EtcdBackup to create, and of its directory on the nodes. Default:
    /// `manual-TIMESTAMP`.
    name: Option<String>,
    /// How long to wait, in seconds or such as 10m. The backup continues after a timeout.
    #[arg(long, default_value_t = 1800, value_name = "DURATION", value_parser = parse_seconds)]
    timeout: u64,
    #[command(flatten)]
    format: Format,
}

impl Take {
    pub(crate) async fn run(self, session: &Session) -> Result<Verdict, KubectlError> {
        let cluster = session.cluster().await?.name_any();
        let name = self.name.unwrap_or_else(|| format!("manual-{}", name_suffix(clock::now())));
        // All other fields have their defaults.
        let spec: EtcdBackupSpec = serde_json::from_value(json!({"clusterName": cluster}))?;
        let api = session.api::<EtcdBackup>();
        api.create(&PostParams::default(), &EtcdBackup::new(&name, spec)).await.map_err(
            |error| match error {
                kube::Error::Api(status) if status.code == 409 => {
                    KubectlError::BackupExists(name.clone())
                }
                error => session.explain("etcdbackups", error),
            },
        )?;
        let poll = async || {
            let backup = api.get_opt(&name).await;
            let Some(backup) = backup.map_err(|error| session.explain("etcdbackups", error))?
            else {
                return Ok(Operation::Done(Err(KubectlError::BackupDeleted(name.clone()))));
            };
            Ok(match progress(&backup) {
                Operation::Pending(text) => Operation::Pending(format!("{name}: {text}")),
                Operation::Done(verdict) => Operation::Done(Ok((verdict, backup))),
            })
        };
        let finished = follow(Duration::from_secs(self.timeout), poll).await;
        let Some((verdict, backup)) = finished.transpose()? else {
            errln!(
                "{name} is still in progress after {}s; follow it with `kubectl etcd backups`",
                self.timeout
            );
            return Ok(Verdict::Progressing);
        };
        show(self.format, &[backup])?;
        Ok(verdict)
    }
}

/// The progress of a one-time backup.
pub(crate) fn progress(backup: &EtcdBackup) -> Operation<Verdict> {
    let status = backup.status.clone().unwrap_or_default();
    if let Some(run) = status.run {
        let at = run.node.map(|node| format!(" on {node}")).unwrap_or_default();
        return Operation::Pending(format!("saving and verifying the backup{at}"));
    }
    match (status.reason.as_str(), status.succeeded) {
        ("", _) => Operation::Pending(WAITING_FOR_CONTROLLER.into()),
        (_, true) => Operation::Done(Verdict::Healthy),
        (_, false) => Operation::Done(Verdict::Unhealthy),
    }
}

#[derive(Args)]
pub(crate) struct List {
    #[command(flatten)]
    format: Format,
}

impl List {
    pub(crate) async fn run(self, session: &Session) -> Result<Verdict, KubectlError> {
        let mut backups: Vec<EtcdBackup> = session.list(&ListParams::default()).await?;
        backups.sort_by_key(ResourceExt::name_any);
        // A user may be allowed to read only the EtcdBackups.
        let clusters =
            session.list::<EtcdCluster>(&ListParams::default()).await.unwrap_or_default();
        for cluster in &clusters {
            mark_stranded_copies(&mut backups, cluster, clock::now());
        }
        let has_recordings = backups
            .iter()
            .flat_map(|backup| &backup.status)
            .any(|status| !status.recordings.is_empty());
        if has_recordings {
            let leadership = lease::leadership(session).await?;
            recorders::mark_doubtful_copies(
                &mut backups,
                &Agents::list(session).await,
                leadership,
                clock::now(),
            );
        }
        show(self.format, &backups)?;
        for cluster in &clusters {
            if let Some(why) = default_backup::why_missing(&session.client(), cluster).await {
                errln!("{}", default_backup::warning(&why));
            }
        }
        Ok(Verdict::Healthy)
    }
}

/// An EtcdBackup, as `-o json` prints it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Summary {
    name: String,
    cluster: String,
    store: String,
    schedule: String,
    succeeded: bool,
    reason: String,
    message: String,
    newest: Vec<Copy>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    recordings: Vec<Recording>,
}

fn summarize(backup: &EtcdBackup) -> Summary {
    let policy = backup.spec.backup_policy.clone().unwrap_or_default();
    let every = policy
        .backup_interval_in_second
        .filter(|seconds| *seconds > 0)
        .map(|seconds| format!("every {seconds} s"));
    let other = if backup.spec.continuous.is_some() { "continuous" } else { "once" };
    let schedule = policy.schedule.or(every).unwrap_or_else(|| other.into());
    let status = backup.status.clone().unwrap_or_default();
    Summary {
        name: backup.name_any(),
        cluster: backup.spec.cluster_name.clone(),
        store: format!("{:?}", backup.spec.storage_type),
        schedule: if backup.spec.suspend { format!("{schedule} (suspended)") } else { schedule },
        succeeded: status.succeeded,
        reason: if status.run.is_some() { "UnderWay".into() } else { status.reason },
        message: status.message,
        newest: status.newest,
        recordings: status.recordings,
    }
}

fn show(format: Format, backups: &[EtcdBackup]) -> Result<(), KubectlError> {
    let all: Vec<Summary> = backups.iter().map(summarize).collect();
    match format.output {
        Output::Json => print_json(&all)?,
        Output::Table => {
            let recordings = Vec::from_iter(all.iter().flat_map(|summary| &summary.recordings));
            print(
                &(text(&all, clock::now()) + &restorable(&recordings, clock::now(), &local_zone())),
            );
        }
    }
    Ok(())
}

/// A row for each copy of the latest backup, followed by the problems of the EtcdBackups.
fn text(all: &[Summary], now: Timestamp) -> String {
    if all.is_empty() {
        return format!(
            "No EtcdBackups found. Take a backup with `kubectl etcd backup`, or see {BACKUP} for \
             schedules.\n"
        );
    }
    let mut rows = vec![
        ["NAME", "SCHEDULE", "STORE", "REASON", "TAKEN", "REVISION", "SIZE", "KEPT", "NEWEST"]
            .map(str::to_owned),
    ];
    for summary in all {
        match summary.newest.as_slice() {
            [] => rows.push(snapshot_row(summary, None, now)),
            copies => rows.extend(copies.iter().map(|copy| snapshot_row(summary, Some(copy), now))),
        }
    }
    let has_problem = |summary: &&Summary| {
        !summary.message.is_empty() && summary.reason != BackupReason::Verified.to_string()
    };
    let why =
        |summary: &Summary| format!("{}: {}: {}\n", summary.name, summary.reason, summary.message);
    table(&rows) + &all.iter().filter(has_problem).map(why).collect::<String>()
}

/// The row of one copy, or of an EtcdBackup that has none.
fn snapshot_row(summary: &Summary, copy: Option<&Copy>, now: Timestamp) -> [String; 9] {
    let [taken, revision, bytes, kept, location] = match copy {
        Some(Copy { node, taken, .. }) => [
            age(&taken.time, now),
            taken.revision.to_string(),
            Bytes(u64::try_from(taken.bytes).unwrap_or(0)).to_string(),
            taken.kept.map_or_else(|| "?".into(), |kept| kept.to_string()),
            if node.is_empty() { taken.path.clone() } else { format!("{node}:{}", taken.path) },
        ],
        None => ["-"; 5].map(str::to_owned),
    };
    let Summary { name, schedule, store, reason, .. } = summary;
    let reason = if reason.is_empty() { "-".into() } else { reason.clone() };
    [name.clone(), schedule.clone(), store.clone(), reason, taken, revision, bytes, kept, location]
}

/// A row for each window of each copy of the continuous backups, followed by their problems.
fn restorable(copies: &[&Recording], now: Timestamp, zone: &TimeZone) -> String {
    if copies.is_empty() {
        return String::new();
    }
    let mut rows =
        vec![["NAME", "WHERE", "SNAPSHOTS", "SIZE", "LIMIT", "RESTORABLE"].map(str::to_owned)];
    let mut notes = Vec::new();
    for copy in copies {
        let place = if copy.node.is_empty() { &copy.path } else { &copy.node };
        let mut windows = describe_windows(copy, now, zone).into_iter();
        let limit = copy.limit_bytes.map(|limit| Bytes(limit.unsigned_abs()).to_string());
        let limit = limit.unwrap_or_else(|| "-".into());
        let snapshots = copy.snapshots.to_string();
        let size = Bytes(copy.bytes.unsigned_abs()).to_string();
        let nothing = if copy.reason.is_empty() { "nothing yet" } else { "nothing" };
        let first = windows.next().unwrap_or_else(|| nothing.into());
        rows.push([copy.name.clone(), place.clone(), snapshots, size, limit, first]);
        rows.extend(windows.map(|window| ["", "", "", "", "", &window].map(str::to_owned)));
        let problem = match (copy.reason.as_str(), copy.message.as_str()) {
            ("", "") => None,
            ("", message) => Some(message.to_owned()),
            (reason, message) => Some(format!("{reason}: {message}")),
        };
        let note = |text: String| format!("{} on {place}: {text}\n", copy.name);
        notes.extend(problem.into_iter().chain(shortage(copy)).map(note));
    }
    format!("\n{}{}", table(&rows), notes.concat())
}

/// Each window of a copy as "START to END".
fn describe_windows(copy: &Recording, now: Timestamp, zone: &TimeZone) -> Vec<String> {
    let times = copy.times(now);
    let mut windows = Vec::new();
    for (index, (from, until)) in times.iter().enumerate() {
        // The start is rounded up to a second, so that a user can pass it to `--to`.
        let start = Timestamp::from_millis(from.as_millis().next_multiple_of(1000));
        // Only the last window can reach "now". The end time does not tell, because an earlier
        // window may end in the future too if the node's clock was ahead.
        let is_growing = index + 1 == times.len() && copy.is_current(now);
        let end = if is_growing { "now".into() } else { Moment::Time(*until).describe(zone) };
        // A window may be too short to hold a whole second.
        windows.push(match copy.windows.get(index) {
            Some(window) if start > *until && !is_growing => {
                format!("revision {}, at {end}", window.last_revision)
            }
            Some(_) | None => format!("{} to {end}", Moment::Time(start).describe(zone)),
        });
    }
    windows
}

/// Why a copy keeps less time than is configured, and what would give it more. The *cap* is its
/// configured size, and the *limit* is what the disk's free space allows of that. A limit below the
/// cap is normal on a large disk, so it is mentioned only if the window was shortened.
fn shortage(copy: &Recording) -> Option<String> {
    if !copy.shortened {
        return None;
    }
    let cap_beyond_disk =
        copy.cap_bytes.filter(|cap| copy.limit_bytes.is_some_and(|limit| limit < *cap));
    let short = "the window was shortened to stay within the limit";
    Some(match cap_beyond_disk {
        Some(cap) => {
            let cap = Bytes(cap.unsigned_abs());
            format!("{short}; its disk is too full for its cap of {cap}, so free space there")
        }
        None if copy.node.is_empty() => {
            "the window was shortened, because it had too many objects".into()
        }
        None => format!("{short}; to keep more, raise spec.continuous.sizeLimit"),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const NOW: Timestamp = Timestamp::from_millis(1_767_225_600_000);

    fn backup(name: &str, policy: Value, status: Value) -> EtcdBackup {
        serde_json::from_value(json!({
            "apiVersion": "etcd.database.coreos.com/v1beta2",
            "kind": "EtcdBackup",
            "metadata": {"name": name},
            "spec": {"clusterName": "kube-etcd", "backupPolicy": policy},
            "status": status,
        }))
        .unwrap()
    }

    fn copy(node: &str) -> Value {
        json!({
            "node": node,
            "path": "/var/lib/b/x.db.zst",
            "time": "2025-12-31T19:00:00Z",
            "etcdVersion": "3.6.16",
            "clusterID": "1",
            "revision": 4711,
            "bytes": 20 << 20,
            "dbBytes": 80 << 20,
            "sha256": "0",
            "kept": 3,
        })
    }

    #[test]
    fn a_backup_is_done_once_verified_or_failed_but_not_during_a_retry() {
        let progress_of = |status: Value| progress(&backup("b", json!(null), status));
        assert!(
            matches!(progress_of(json!(null)), Operation::Pending(text) if text.contains("waiting \
                for the controller"))
        );
        let run = json!({"id": "r", "due": "2026-01-01T00:00:00Z", "node": "cp2"});
        assert_eq!(
            progress_of(json!({"run": run})),
            Operation::Pending("saving and verifying the backup on cp2".into())
        );
        assert_eq!(
            progress_of(json!({"succeeded": true, "reason": "FewerCopies"})),
            Operation::Done(Verdict::Healthy)
        );
        assert_eq!(
            progress_of(json!({"succeeded": false, "reason": "NoRoom"})),
            Operation::Done(Verdict::Unhealthy)
        );
        assert!(matches!(
            progress_of(json!({"succeeded": false, "reason": "NoRoom", "run": run})),
            Operation::Pending(_)
        ));
    }

    #[test]
    fn a_copy_shows_its_use_its_limit_and_the_window_that_results() {
        let window = |from: &str, until: &str| json!({"from": from, "until": until, "firstRevision": 1, "lastRevision": 2});
        let copy: Recording = serde_json::from_value(json!({
            "name": "default", "node": "cp1", "path": "/b", "time": "2026-01-01T00:00:00Z",
            "snapshots": 2, "bytes": 300 << 20, "limitBytes": 500 << 20, "capBytes": 900 << 20,
            "shortened": true,
            "windows": [
                window("2026-01-01T05:00:00Z", "2026-01-01T06:00:00Z"),
                window("2025-12-31T21:00:00.2Z", "2025-12-31T21:00:00.7Z"),
                window("2025-12-31T22:00:00Z", "2025-12-31T23:59:00Z"),
            ],
        }))
        .unwrap();
        let expected = "
NAME     WHERE  SNAPSHOTS  SIZE       LIMIT      RESTORABLE
default  cp1    2          300.0 MiB  500.0 MiB  2026-01-01T05:00:00+00:00 to 2026-01-01T06:00:00+00:00
                                                 revision 2, at 2025-12-31T21:00:00+00:00
                                                 2025-12-31T22:00:00+00:00 to now
default on cp1: the window was shortened to stay within the limit; its disk is too full for its cap of 900.0 MiB, so free space there
";
        assert_eq!(restorable(&[&copy], NOW, &TimeZone::UTC), expected);
        assert_eq!(shortage(&Recording { shortened: false, ..copy }), None);
    }

    #[test]
    fn the_table_has_a_row_per_copy_and_explains_missing_backups() {
        let nightly = json!({
            "succeeded": true,
            "reason": "Verified",
            "message": "revision 4711 on cp2, cp3",
            "newest": [copy("cp2"), copy("cp3")],
        });
        let full = json!({
            "succeeded": false,
            "reason": "NoRoom",
            "message": "cp1: NoRoom: 2 GiB are missing",
        });
        let all = [
            backup("nightly", json!({"schedule": "0 3 * * *"}), nightly),
            backup("now", json!(null), full),
            backup("often", json!({"backupIntervalInSecond": 60}), json!(null)),
        ];
        let all: Vec<Summary> = all.iter().map(summarize).collect();
        let expected = "\
NAME     SCHEDULE    STORE  REASON    TAKEN  REVISION  SIZE      KEPT  NEWEST
nightly  0 3 * * *   Node   Verified  5h     4711      20.0 MiB  3     cp2:/var/lib/b/x.db.zst
nightly  0 3 * * *   Node   Verified  5h     4711      20.0 MiB  3     cp3:/var/lib/b/x.db.zst
now      once        Node   NoRoom    -      -         -         -     -
often    every 60 s  Node   -         -      -         -         -     -
now: NoRoom: cp1: NoRoom: 2 GiB are missing
";
        assert_eq!(text(&all, NOW), expected);
        assert_eq!(name_suffix(NOW), "20260101000000");
    }
}
