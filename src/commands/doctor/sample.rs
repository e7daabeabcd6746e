//! What a member reports about itself, and the facts that follow from that.
//!
//! Each member is sampled twice, some seconds apart. Its lag is the distance from its applied index
//! to the highest committed index of any member. Say that this index is 100 in the first samples
//! and 130 in the last. A member whose last sample has applied 90 lags by 40 entries. 10 of them
//! are *overdue*, because they were already committed at the first sample.

use etcd_operator_etcd::client::{self, MemberStatus};
use etcd_operator_etcd::metrics::Metrics;
use etcd_operator_plan::diagnosis::{
    Applied, Certificate, Committed, Facts, Member, Process, Sampled, Signer, Stalls,
};
use etcd_operator_plan::{Database, EtcdHealth, ListedMember};
use etcd_operator_types::{EtcdVersion, MemberId, Timestamp};

use crate::local::Local;
use crate::peers::HttpPage;

/// etcd's quota unless it reports another.
const DEFAULT_QUOTA: u64 = 2 << 30;
/// This many syncs between the samples without a stall (a sync of over 500 ms) show that earlier
/// stalls are over.
const CONVINCING_SYNCS: u64 = 50;

/// What a member reports at one moment.
pub(crate) struct Sample {
    pub(crate) status: MemberStatus,
    pub(crate) metrics: Option<Metrics>,
    pub(crate) page: Option<HttpPage>,
}

impl Sample {
    /// When the process started, if its metrics say so.
    fn started(&self) -> Option<Timestamp> {
        Some(self.metrics.as_ref()?.started).filter(|time| *time > Timestamp::EPOCH)
    }
}

/// The first and the last sample at one URL.
pub(crate) struct Watched {
    pub(crate) url: String,
    pub(crate) first: Sample,
    pub(crate) last: Sample,
}

impl Watched {
    pub(crate) fn id(&self) -> MemberId {
        self.last.status.member_id
    }

    /// The process behind the URL. Its start time counts only if both samples agree, because a load
    /// balancer may lead to another member each time.
    pub(crate) fn process(&self) -> Process {
        Process {
            member: self.id(),
            started: self.last.started().filter(|time| Some(*time) == self.first.started()),
            first_index: self.first.status.raft_index,
            last_index: self.last.status.raft_index,
        }
    }
}

/// Describes a listed member. `responding` has one entry for each member that responds.
pub(crate) fn member(entry: client::Member, responding: &[&Watched], now: Timestamp) -> Member {
    let client::Member { id, name, peer_urls, is_learner, .. } = entry;
    let health = EtcdHealth::Unknown;
    let mut member = Member::new(ListedMember {
        id,
        name,
        peer_urls,
        is_learner,
        health,
        is_slow: false,
        has_api_server: false,
    });
    let mut all_metrics = responding.iter().filter_map(|other| other.last.metrics.as_ref());
    member.is_connected = all_metrics.any(|metrics| metrics.active_peers.contains(&id));
    let Some(watched) = responding.iter().find(|watched| watched.id() == id) else { return member };

    let last = &watched.last;
    member.version = EtcdVersion::parse(&last.status.version);
    member.error = last.status.errors.join(", ");
    member.clock_offset_ms = last.page.as_ref().and_then(|page| page.clock_offset_ms);
    add_progress(&mut member, watched, responding);
    if let Some(metrics) = &last.metrics {
        member.started = last.started();
        add_disk_latency(&mut member, watched.first.metrics.as_ref(), metrics);
        // An uptime below an hour counts as one, so that the first election is no high rate.
        let uptime_seconds = now.since(metrics.started).as_secs().max(3600);
        member.elections_per_hour = metrics.leader_changes * 3600 / uptime_seconds;
    }
    member
}

/// Adds the member's health, and how far it has applied the log.
fn add_progress(member: &mut Member, watched: &Watched, responding: &[&Watched]) {
    let first = &watched.first.status;
    let last = &watched.last.status;
    let committed_at_first =
        responding.iter().map(|other| other.first.status.raft_index).max().unwrap_or(0);
    let committed_at_last =
        responding.iter().map(|other| other.last.status.raft_index).max().unwrap_or(0);
    let earlier_lag = committed_at_first.saturating_sub(first.applied_index);
    let lag = committed_at_last.saturating_sub(last.applied_index);
    member.listed.health = if last.is_healthy() {
        let is_leader = last.leader == Some(member.listed.id);
        EtcdHealth::Healthy { is_leader, lag: (lag, Some(earlier_lag)) }
    } else {
        EtcdHealth::Unhealthy
    };
    member.overdue_entries = committed_at_first.saturating_sub(last.applied_index);
    // For a status, etcd reads the revision before the indexes, as `Committed` requires. `Applied`
    // needs the opposite order, so `data::compare` fills in its revision from a further call.
    let earlier = Committed { revision: first.revision, index: first.raft_index };
    let later = Applied { index: last.applied_index, revision: 0 };
    member.data =
        (!member.listed.is_learner).then(|| Ok(Sampled { earlier, later, ..Sampled::default() }));
}

/// Judges the disk by the syncs between the samples, or by all since etcd's start if those are too few.
fn add_disk_latency(member: &mut Member, first: Option<&Metrics>, last: &Metrics) {
    let recent = first.and_then(|first| last.syncs.since(first.syncs));
    let syncs = recent.unwrap_or(last.syncs);
    member.syncs = Some(syncs);
    member.listed.is_slow = syncs.is_slow();
    // The stalls are counted between the samples if that time has a stall or enough syncs, and
    // otherwise since etcd's start.
    let new_stalls = first.map_or(0, |first| last.stalls.saturating_sub(first.stalls));
    member.stalls = match recent {
        Some(recent) if new_stalls > 0 || recent.count >= CONVINCING_SYNCS => {
            Stalls { stalled: new_stalls, total: recent.count }
        }
        // A single old stall may be from the start of the machine, and is ignored.
        _ if last.stalls + new_stalls > 1 => {
            Stalls { stalled: last.stalls, total: last.syncs.count }
        }
        _ => Stalls { stalled: 0, total: last.syncs.count },
    };
}

/// Adds the databases, the alarms and the members' serving certificates.
pub(crate) fn add_databases(facts: &mut Facts, responding: &[&Watched], local: Option<&Local>) {
    let configured_quota =
        local.and_then(|local| local.program.get("quota-backend-bytes")?.parse().ok());
    let local_member = local.and_then(|local| Some(local.owner?.member));
    for member in &facts.members {
        let id = member.listed.id;
        let Some(watched) = responding.iter().find(|watched| watched.id() == id) else { continue };
        let sample = &watched.last;
        let size = bytes(sample.status.db_size);
        let in_use = bytes(sample.status.db_in_use).min(size);
        let quota = quota(sample, configured_quota);
        facts.space.databases.push(Database { member: id, size, in_use, quota });
        // The certificate of this machine's member is read from its file.
        if local_member != Some(id) {
            facts.certificates.extend(serving_certificate(sample, &member.listed.name));
        }
    }
    // Take the alarms from the member that has applied the most. A member that is behind may report
    // an alarm that has been disarmed.
    let statuses = responding.iter().map(|watched| &watched.last.status);
    if let Some(newest) = statuses.max_by_key(|status| status.applied_index) {
        facts.space.full = newest.full_members();
        facts.corrupt = newest.corrupt_members();
    }
}

/// A member's quota: from its metrics, its status (since etcd 3.6), or this machine's flag.
fn quota(sample: &Sample, configured: Option<i64>) -> u64 {
    if let Some(quota) = sample.metrics.as_ref().and_then(|metrics| metrics.quota) {
        return quota;
    }
    let reported = sample.status.db_quota;
    let configured = configured.unwrap_or(reported);
    // A negative value disables the quota, and zero stands for the default.
    if configured < 0 {
        return u64::MAX;
    }
    [reported, configured].into_iter().find(|quota| *quota > 0).map_or(DEFAULT_QUOTA, bytes)
}

fn serving_certificate(sample: &Sample, member_name: &str) -> Option<Certificate> {
    let presented = sample.page.as_ref()?.response.certificate.as_ref()?;
    Some(Certificate {
        name: format!("the serving certificate of {member_name}"),
        expires: Timestamp::from_seconds(etcd_operator_tls::expiry(presented)?),
        signer: Signer::Other,
    })
}

fn bytes(size: i64) -> u64 {
    u64::try_from(size).unwrap_or(0)
}
