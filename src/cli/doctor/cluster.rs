//! Observes the members. Each call is answered from a member's memory or reads a few keys, so none
//! stalls it.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::io::ErrorKind as Io;
use std::ops::RangeInclusive;
use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_etcd::client::{self, EtcdClient, MemberStatus, Members};
use etcd_operator_etcd::db::Db;
use etcd_operator_etcd::error::{ErrorKind, EtcdError};
use etcd_operator_etcd::http::{self, HttpError, Response};
use etcd_operator_etcd::metrics::Metrics;
use etcd_operator_plan::diagnosis::{Certificate, Facts, Listing, Member, Signer};
use etcd_operator_plan::{Database, EtcdHealth, ListedMember};
use etcd_operator_types::{ClusterId, EtcdVersion, MemberId, Timestamp};
use futures::future::{join_all, select_ok};
use rustls::ClientConfig;
use serde_json::Value;

use super::access::{Access, as_peer};
use super::local::Local;

/// etcd's quota unless it reports another.
const DEFAULT_QUOTA: u64 = 2 << 30;
const STORED_OBJECTS: &str = "/registry/etcd.database.coreos.com";

pub(super) struct Cluster {
    pub(super) access: Access,
    /// The cluster that has responded first. No other counts from then on.
    pub(super) id: Option<ClusterId>,
    /// Why the last observation could not tell whether the operator runs it.
    pub(super) unknown_owner: Option<String>,
    clients: RefCell<HashMap<String, EtcdClient>>,
    /// The URL at which each member has last responded.
    urls: HashMap<MemberId, String>,
}

/// What a member reports at one moment.
struct Sample {
    status: MemberStatus,
    metrics: Option<Metrics>,
    page: Option<Page>,
}

/// A response to an HTTP request.
pub(super) struct Page {
    response: Response,
    clock_offset_ms: Option<i64>,
}

impl Cluster {
    pub(super) fn new(access: Access) -> Self {
        Self {
            access,
            id: None,
            unknown_owner: None,
            clients: RefCell::default(),
            urls: HashMap::new(),
        }
    }

    /// Whether the etcd of this machine is a member.
    pub(super) fn includes(&self, local: &Local) -> bool {
        self.access.is_local || local.owner.is_some_and(|owner| Some(owner.cluster) == self.id)
    }

    /// The client of a member that has responded.
    pub(super) fn client_of(&self, member: MemberId) -> Option<EtcdClient> {
        self.clients.borrow().get(self.urls.get(&member)?).cloned()
    }

    /// Samples the members until they have synced often enough to judge their disks, within `window`.
    pub(super) async fn observe(
        &mut self,
        window: RangeInclusive<Duration>,
        local: Option<&Local>,
    ) -> Facts {
        let started = clock::instant();
        if self.access.is_local {
            self.id = self.id.or(local.and_then(|local| Some(local.owner?.cluster)));
        }
        let stale = self.list(&self.access.endpoints, EtcdClient::stale_member_list).await;
        self.id = self.id.or(stale.as_ref().ok().map(|list| list.cluster_id));
        let local = local.filter(|local| self.includes(local));
        let stored = || Db::open(&local?.program.database()).ok()?.members().ok();
        let known = stale.map(|list| list.members).ok().or_else(stored).unwrap_or_default();
        let mut urls = Vec::from_iter(
            known.iter().flat_map(|it| &it.client_urls).chain(&self.access.endpoints).cloned(),
        );
        let mut seen = BTreeSet::new();
        urls.retain(|url| seen.insert(url.clone()));

        let peer_tls = local.and_then(|it| as_peer(&it.program));
        let ask_peer = async |member: &client::Member| {
            let url = member.peer_urls.first().filter(|_| local.is_some())?;
            Some((member.id, self.get(url, peer_tls.clone(), "/version").await))
        };
        let (list, first, peers) = tokio::join!(
            self.list(&urls, EtcdClient::member_list),
            join_all(urls.iter().map(|url| self.sample(url))),
            join_all(known.iter().map(ask_peer)),
        );
        let peers = HashMap::<_, _>::from_iter(peers.into_iter().flatten());
        let (mut earlier, mut errors, mut denial) = (HashMap::new(), HashMap::new(), None);
        self.urls.clear();
        for (url, sample) in urls.into_iter().zip(first) {
            match sample {
                Ok(sample) if Some(sample.status.cluster_id) != self.id => {
                    errors.insert(
                        url.clone(),
                        format!("{url} belongs to cluster {}", sample.status.cluster_id),
                    );
                }
                Ok(sample) => {
                    errors.insert(
                        url.clone(),
                        format!("{url} is member {}", sample.status.member_id),
                    );
                    self.urls.entry(sample.status.member_id).or_insert(url);
                    earlier.entry(sample.status.member_id).or_insert(sample);
                }
                Err(error) => {
                    errors.insert(url, brief(&error));
                    denial = denial.or(Some(error).filter(|it| it.kind() == ErrorKind::Denied));
                }
            }
        }
        let latest = self.resample(&earlier, started, window).await;
        // With its own authentication enabled, etcd may still list its members for anybody.
        let (listing, listed) = match denial.map_or(list, Err) {
            Ok(list) => (Listing::Linearizable, list.members),
            Err(error) => (self.failure(&error, &latest), known),
        };
        let mut facts = Facts { now: clock::now(), listing, ..Facts::default() };
        for entry in listed {
            let (id, url) = (entry.id, entry.client_urls.first().cloned().unwrap_or_default());
            let mut member = member(entry, &earlier, &latest, facts.now);
            if member.listed.health == EtcdHealth::Unknown {
                member.error =
                    errors.remove(&url).unwrap_or_else(|| "it has stopped responding".into());
            }
            match peers.get(&id) {
                Some(Ok(page)) => {
                    member.is_connected = true;
                    member.clock_offset_ms = member.clock_offset_ms.or(page.clock_offset_ms);
                }
                Some(Err(why)) => member.peer_error.clone_from(why),
                None => {
                    member.is_connection_unknown = latest.values().all(|it| it.metrics.is_none())
                }
            }
            facts.members.push(member);
        }
        let round_trips =
            join_all(facts.members.iter().map(|it| self.round_trip(it.listed.id))).await;
        facts
            .members
            .iter_mut()
            .zip(round_trips)
            .for_each(|(member, time)| member.round_trip = time);
        add_databases(&mut facts, &latest, local);
        self.unknown_owner =
            self.add_operator(&mut facts, &latest).await.err().map(|it| brief(&it));
        facts
    }

    async fn resample(
        &self,
        earlier: &HashMap<MemberId, Sample>,
        started: clock::Instant,
        window: RangeInclusive<Duration>,
    ) -> HashMap<MemberId, Sample> {
        loop {
            clock::sleep(if earlier.is_empty() { Duration::ZERO } else { *window.start() }).await;
            let all = join_all(self.urls.values().map(|url| self.sample(url))).await;
            let all =
                HashMap::from_iter(all.into_iter().flatten().map(|it| (it.status.member_id, it)));
            let is_enough = |(id, now): (&MemberId, &Sample)| {
                let before = earlier.get(id).and_then(|it| it.metrics.as_ref());
                now.metrics
                    .as_ref()
                    .zip(before)
                    .is_none_or(|(a, b)| a.syncs.since(b.syncs).is_some())
            };
            if all.iter().all(is_enough) || started.elapsed() + *window.start() > *window.end() {
                return all;
            }
        }
    }

    /// Tells rejected credentials from a cluster that does not serve.
    fn failure(&self, error: &EtcdError, responding: &HashMap<MemberId, Sample>) -> Listing {
        let is_denied = error.kind() == ErrorKind::Denied
            || responding.is_empty()
                && (error.is_distrust() || matches!(error, EtcdError::Config { .. }));
        match &self.access.tls_error {
            Some(why) if responding.is_empty() => {
                Listing::Denied(format!("no client certificate can be used: {why}"))
            }
            _ if is_denied => Listing::Denied(brief(error)),
            _ => Listing::Failed(brief(error)),
        }
    }

    async fn client(&self, url: &str) -> Result<EtcdClient, EtcdError> {
        if let Some(client) = self.clients.borrow().get(url) {
            return Ok(client.clone());
        }
        let mut client = EtcdClient::like_etcdctl(url, self.access.tls.clone()).await?;
        if let Some((name, password)) = &self.access.user {
            client = client.log_in(name, password).await?;
        }
        self.clients.borrow_mut().insert(url.to_owned(), client.clone());
        Ok(client)
    }

    /// The first list that one of these URLs returns. Of the errors, a rejection says the most.
    async fn list(
        &self,
        urls: &[String],
        read: impl AsyncFn(&EtcdClient, Duration) -> Result<Members, EtcdError>,
    ) -> Result<Members, EtcdError> {
        let config =
            |endpoint: &str, why: String| EtcdError::Config { endpoint: endpoint.into(), why };
        let worst = RefCell::new(None::<EtcdError>);
        let ask = async |url: &String| {
            let list = match self.client(url).await {
                Ok(client) => read(&client, self.access.timeout).await,
                Err(error) => Err(error),
            };
            let error = match list {
                Ok(list) if self.id.is_none_or(|id| id == list.cluster_id) => return Ok(list),
                Ok(list) => config(url, format!("it belongs to cluster {}", list.cluster_id)),
                Err(error) => error,
            };
            if worst.borrow().is_none() || error.is_distrust() || error.kind() == ErrorKind::Denied
            {
                worst.replace(Some(error));
            }
            Err(())
        };
        let found = match urls {
            [] => None,
            urls => select_ok(urls.iter().map(|url| Box::pin(ask(url)))).await.ok().map(|it| it.0),
        };
        found.ok_or_else(|| {
            worst.take().unwrap_or_else(|| config("etcd", "it has no endpoint".into()))
        })
    }

    async fn sample(&self, url: &str) -> Result<Sample, EtcdError> {
        let client = self.client(url).await?;
        let (status, page) = tokio::join!(
            client.status(self.access.timeout),
            self.get(url, self.access.tls.clone(), "/metrics")
        );
        let page = page.ok();
        let metrics =
            page.as_ref().and_then(|it| Metrics::parse(str::from_utf8(&it.response.body).ok()?));
        Ok(Sample { status: status?, metrics, page })
    }

    /// The error says why, if nothing accepts connections there.
    pub(super) async fn get(
        &self,
        url: &str,
        tls: Option<ClientConfig>,
        path: &str,
    ) -> Result<Page, Option<String>> {
        let millis = |time: Timestamp| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        let sent = clock::now();
        let response = match clock::within(self.access.timeout * 2, http::get(url, tls, path)).await
        {
            Some(Ok(response)) => response,
            Some(Err(HttpError::Io(error)))
                if !matches!(
                    error.kind(),
                    Io::InvalidData | Io::UnexpectedEof | Io::ConnectionReset
                ) =>
            {
                return Err(Some(error.to_string()));
            }
            Some(Err(_)) | None => return Err(None),
        };
        // The date is rounded down, and says little if the response was slow.
        let (took, middle) =
            (clock::now().since(sent), millis(sent).midpoint(millis(clock::now())));
        let date = response.date.filter(|_| took < Duration::from_secs(1));
        Ok(Page { clock_offset_ms: date.map(|date| millis(date) + 500 - middle), response })
    }

    async fn round_trip(&self, member: MemberId) -> Option<Duration> {
        let (client, mut shortest) = (self.client_of(member)?, Duration::MAX);
        for _ in 0..5 {
            let sent = clock::instant();
            client.stale_member_list(self.access.timeout).await.ok()?;
            shortest = shortest.min(sent.elapsed());
            if shortest < Duration::from_millis(10) || sent.elapsed() > Duration::from_millis(500) {
                break;
            }
        }
        Some(shortest)
    }

    /// Looks for the operator's objects and records in etcd itself, which works from anywhere.
    async fn add_operator(
        &self,
        facts: &mut Facts,
        samples: &HashMap<MemberId, Sample>,
    ) -> Result<(), EtcdError> {
        let metrics = Vec::from_iter(samples.values().filter_map(|it| it.metrics.as_ref()));
        facts.has_backup = (!metrics.is_empty()).then(|| metrics.iter().any(|it| it.snapshots > 0));
        let newest =
            samples.values().max_by_key(|it| (!it.status.is_learner, it.status.applied_index));
        let Some(client) = newest.and_then(|it| self.client_of(it.status.member_id)) else {
            return Ok(());
        };
        let values = async |prefix: &str| client.values(prefix, self.access.timeout).await;
        let id = self.id.map(|id| id.to_string()).unwrap_or_default();
        let is_run_by_keeper = |json: &Vec<u8>| {
            // One that is encrypted at rest may be.
            let Ok(member) = serde_json::from_slice::<Value>(json) else { return true };
            member.pointer("/status/keeper/phase").is_some_and(|phase| phase == "Running")
                && member.pointer("/spec/seat/order/clusterID").is_some_and(|it| *it == *id)
        };
        // The keepers' records outlive a release, but only Kubernetes's own etcd is ever released.
        facts.is_managed =
            values(&format!("{STORED_OBJECTS}/etcdmembers/")).await?.iter().any(is_run_by_keeper)
                || !values("etcd-operator/marks/").await?.is_empty()
                    && values("/registry/ranges/").await?.is_empty();
        if !values(&format!("{STORED_OBJECTS}/etcdbackups/")).await?.is_empty() {
            facts.has_backup = Some(true);
        }
        Ok(())
    }
}

/// An error without the name of the call, and with its innermost cause alone.
fn brief(error: &EtcdError) -> String {
    match error {
        EtcdError::Call { endpoint, message, .. } => {
            let cause = message.rsplit_once("error: ").map_or(message.as_str(), |(_, cause)| cause);
            format!("{endpoint}: {cause}")
        }
        other => other.to_string(),
    }
}

fn member(
    entry: client::Member,
    earlier: &HashMap<MemberId, Sample>,
    latest: &HashMap<MemberId, Sample>,
    now: Timestamp,
) -> Member {
    let client::Member { id, name, peer_urls, is_learner, .. } = entry;
    let mut member = Member::new(ListedMember {
        id,
        name,
        peer_urls,
        is_learner,
        health: EtcdHealth::Unknown,
        is_slow: false,
    });
    let mut others = latest.values().filter_map(|it| it.metrics.as_ref());
    member.is_connected = others.any(|metrics| metrics.active_peers.contains(&id));
    let (Some(before), Some(Sample { status, metrics, page })) =
        (earlier.get(&id), latest.get(&id))
    else {
        return member;
    };
    let behind = |all: &HashMap<MemberId, Sample>, own: &MemberStatus| {
        let committed = all.values().map(|it| it.status.raft_index).max().unwrap_or(0);
        committed.saturating_sub(own.applied_index)
    };
    member.listed.health = match status.is_healthy() {
        true => EtcdHealth::Healthy {
            is_leader: status.leader == Some(id),
            lag: (behind(latest, status), Some(behind(earlier, &before.status))),
        },
        false => EtcdHealth::Unhealthy,
    };
    member.version = EtcdVersion::parse(&status.version);
    member.error = status.errors.join(", ");
    member.overdue_entries = behind(earlier, status);
    member.clock_offset_ms = page.as_ref().and_then(|page| page.clock_offset_ms);
    if let Some(metrics) = metrics {
        member.started = Some(metrics.started).filter(|it| *it > Timestamp::EPOCH);
        let recent = before.metrics.as_ref().and_then(|before| metrics.syncs.since(before.syncs));
        let syncs = recent.unwrap_or(metrics.syncs);
        (member.syncs, member.listed.is_slow) = (Some(syncs), syncs.is_slow());
        member.elections_per_hour =
            metrics.leader_changes * 3600 / now.since(metrics.started).as_secs().max(3600);
    }
    member
}

/// Adds the databases, the alarms and the members' serving certificates.
fn add_databases(facts: &mut Facts, samples: &HashMap<MemberId, Sample>, local: Option<&Local>) {
    let configured = local.and_then(|it| it.program.get("quota-backend-bytes")?.parse().ok());
    for member in &facts.members {
        let Some(Sample { status, metrics, page }) = samples.get(&member.listed.id) else {
            continue;
        };
        let bytes = |size: i64| u64::try_from(size).unwrap_or(0);
        // A negative quota disables it, and etcd reports it in its status only since 3.6.
        let quota = match (
            metrics.as_ref().and_then(|it| it.quota),
            configured.or(Some(status.db_quota)),
        ) {
            (Some(quota), _) => quota,
            (None, Some(..0)) => u64::MAX,
            (None, quota) => [status.db_quota, quota.unwrap_or(0)]
                .into_iter()
                .find(|it| *it > 0)
                .map_or(DEFAULT_QUOTA, bytes),
        };
        let (size, in_use) = (bytes(status.db_size), bytes(status.db_in_use));
        facts.space.databases.push(Database {
            member: member.listed.id,
            size,
            in_use: in_use.min(size),
            quota,
        });
        // That of this machine's member is read from its file.
        let is_remote =
            local.and_then(|it| it.owner).is_none_or(|owner| owner.member != member.listed.id);
        let presented = page
            .as_ref()
            .and_then(|it| etcd_operator_tls::expiry(it.response.certificate.as_ref()?));
        facts.certificates.extend(presented.filter(|_| is_remote).map(|seconds| Certificate {
            name: format!("the serving certificate of {}", member.listed.name),
            expires: Timestamp::from_seconds(seconds),
            signer: Signer::Other,
        }));
    }
    // A member that is behind may report an alarm that has been disarmed.
    if let Some(newest) = samples.values().map(|it| &it.status).max_by_key(|it| it.applied_index) {
        (facts.space.full, facts.corrupt) = (newest.full_members(), newest.corrupt_members());
    }
}
