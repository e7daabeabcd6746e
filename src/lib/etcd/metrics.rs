//! The figures that a member reports only among its Prometheus metrics.

use std::time::Duration;

use etcd_operator_types::{MemberId, Syncs, Timestamp};

/// What is needed of a member's `/metrics`. The counters start with its process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    /// The syncs of its write-ahead log.
    pub syncs: Syncs,
    /// How many of them took longer than [`Self::STALL`].
    pub stalls: u64,
    /// The quota of its database in bytes, unless that is disabled.
    pub quota: Option<u64>,
    /// The size of its database in bytes.
    pub db_size: u64,
    /// When its process started.
    pub started: Timestamp,
    /// How many leaders it has seen.
    pub leader_changes: u64,
    /// How many snapshots it has sent to clients.
    pub snapshots: u64,
    /// The members to which it is connected.
    pub active_peers: Vec<MemberId>,
}

impl Metrics {
    /// A bound of the histogram's buckets, at which etcd's own alert fires for the 99th percentile.
    pub const STALL: Duration = Duration::from_millis(512);

    /// Parses the text format. Returns `None` if the page is not etcd's.
    #[must_use]
    pub fn parse(page: &str) -> Option<Self> {
        let mut all = Self::default();
        let mut fast = None;
        let mut timely = None;
        let [bound, stall] =
            [Syncs::SLOW, Self::STALL].map(|limit| limit.as_secs_f64().to_string());
        for line in page.lines().filter(|line| !line.starts_with('#')) {
            let Some((series, value)) = line.rsplit_once(' ') else { continue };
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            let label = |name: &str| labels.split_once(&format!("{name}=\""))?.1.split('"').next();
            // Every value goes through `Duration`, which refuses a negative or infinite float.
            let seconds =
                value.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
            let Some(seconds) = seconds else { continue };
            let number = seconds.as_secs();
            match name {
                "etcd_disk_wal_fsync_duration_seconds_count" => all.syncs.count = number,
                "etcd_disk_wal_fsync_duration_seconds_sum" => all.syncs.total = seconds,
                "etcd_disk_wal_fsync_duration_seconds_bucket" if label("le") == Some(&bound) => {
                    fast = Some(number);
                }
                "etcd_disk_wal_fsync_duration_seconds_bucket" if label("le") == Some(&stall) => {
                    timely = Some(number);
                }
                "etcd_server_quota_backend_bytes" => {
                    all.quota = Some(number).filter(|quota| *quota > 0)
                }
                "etcd_mvcc_db_total_size_in_bytes" => all.db_size = number,
                "process_start_time_seconds" => all.started = Timestamp::EPOCH + seconds,
                "etcd_server_leader_changes_seen_total" => all.leader_changes = number,
                "grpc_server_handled_total"
                    if (label("grpc_method"), label("grpc_code"))
                        == (Some("Snapshot"), Some("OK")) =>
                {
                    all.snapshots = number;
                }
                "etcd_network_active_peers" if number > 0 => {
                    all.active_peers
                        .extend(label("Remote").and_then(|id| id.parse::<MemberId>().ok()));
                }
                _ => {}
            }
        }
        all.syncs.slow = all.syncs.count.saturating_sub(fast?);
        all.stalls = timely.map_or(0, |timely| all.syncs.count.saturating_sub(timely));
        Some(all)
    }
}
