//! What lies on one node.

use std::path::Path;
use std::time::Duration;

use etcd_operator_etcd::db::{Db, DbError};
use etcd_operator_etcd::wal;
use etcd_operator_node::ask::{Answer, Whose, ask};
use etcd_operator_node::contract::{Held, Paths, State};
use etcd_operator_node::files::{Found, read};
use etcd_operator_node::host::has_address;
use etcd_operator_node::recover::retired;
use etcd_operator_node::{identity, order};
use etcd_operator_types::url::strict_address;
use serde::{Deserialize, Serialize};

use super::certificates::{self, Certificate};
use crate::clock;
use crate::links::ADDRESSES_CHANGED;

/// The format that is written, and the newest that is read.
const FORMAT: u32 = 1;
/// For the members to answer.
const ASK: Duration = Duration::from_secs(5);

/// What lies on one node of a cluster, and what its keeper says.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// Of this shape.
    pub format: u32,
    /// The node.
    pub node: String,
    /// When it was looked at, RFC 3339.
    pub time: String,
    /// Of the EtcdCluster.
    pub namespace: String,
    /// Its name.
    pub cluster: String,
    /// Which life of the cluster the node's last order, or its own record, is of.
    pub lineage: u64,
    /// The highest life that the node has heard of.
    #[serde(default)]
    pub known_lineage: u64,
    /// Whether it was retired (`recover retire`): its data is of the life before, and is not started.
    #[serde(default)]
    pub is_retired: bool,
    /// The cluster that the node's member belongs to, 16 hex digits; empty = not known.
    #[serde(rename = "clusterID")]
    pub cluster_id: String,
    /// The node's member, 16 hex digits; empty = it has none.
    #[serde(rename = "memberID")]
    pub member_id: String,
    /// Whether the keeper knows that this member was removed.
    pub removed: bool,
    /// What the keeper does.
    pub phase: String,
    /// Why.
    pub reason: String,
    /// The same for a human.
    pub message: String,
    /// etcd's version on this node; empty = not known.
    pub etcd_version: String,
    /// Client URLs of the members, as this node saw them last; its own among them.
    pub endpoints: Vec<String>,
    /// Its own; empty = not known.
    #[serde(default)]
    pub own_endpoint: String,
    /// Members that a quorum lists right now; `None` = no quorum answers.
    pub quorum: Option<usize>,
    /// Why none answers.
    pub no_quorum: String,
    /// With what the node's member shows who it is.
    #[serde(default)]
    pub certificates: Vec<Certificate>,
    /// What lies here.
    pub data: Vec<Data>,
}

/// A data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Data {
    /// Its name below the cluster's.
    pub name: String,
    /// Whether it is that of the node's member.
    pub is_own: bool,
    /// Of its log, 16 hex digits.
    #[serde(rename = "clusterID")]
    pub cluster_id: String,
    /// Of its log, 16 hex digits.
    #[serde(rename = "memberID")]
    pub member_id: String,
    /// Term of the last entry.
    pub last_term: u64,
    /// Index of the last entry.
    pub last_index: u64,
    /// Commit index that was saved: a lower bound, and no measure of what was acknowledged.
    pub commit: u64,
    /// Newest revision in its database: what etcd has in its log only comes on top. 0 = none, or an etcd writes it just now.
    #[serde(default)]
    pub revision: i64,
    /// Who votes, as the log says: as far as it is known to be committed, and after each change that follows. IDs of 16 hex digits. Empty = it does not say.
    #[serde(default)]
    pub voters: Vec<Vec<String>>,
    /// Why it may lack what it once had; it can be recovered from all the same.
    #[serde(default)]
    pub suspect: String,
    /// Size of the database.
    pub db_mib: u64,
    /// What is wrong with it.
    pub problem: String,
}

impl Report {
    /// Reads one.
    ///
    /// # Errors
    /// When it is none, or of a newer format.
    pub fn read(json: &[u8]) -> Result<Self, String> {
        let report: Self = serde_json::from_slice(json)
            .map_err(|error| format!("not a report from `recover inspect -o json`: {error}"))?;
        if report.format > FORMAT {
            return Err(format!(
                "the report has format {}, but this program reads up to {FORMAT}; use the newest program on all nodes",
                report.format
            ));
        }
        Ok(report)
    }

    /// The data of the node's member, if it can be started from.
    #[must_use]
    pub fn own(&self) -> Option<&Data> {
        self.data
            .iter()
            .find(|data| data.is_own && data.problem.is_empty())
            .filter(|_| !self.removed)
    }

    /// Whether a quorum answers.
    #[must_use]
    pub fn quorum_words(&self) -> String {
        match self.quorum {
            Some(members) => format!(
                "the cluster has quorum with {members} members; there is nothing to recover"
            ),
            None => format!("no quorum: {}", self.no_quorum),
        }
    }
}

/// Looks at this node.
///
/// # Errors
/// When there is nothing of this cluster here.
pub async fn inspect(
    paths: &Paths,
    node: &str,
    namespace: &str,
    cluster: &str,
) -> Result<Report, String> {
    if !paths.dir.is_dir() && !paths.data.is_dir() {
        return Err(format!(
            "neither {} nor {} exists on this node; check --cluster, --namespace, --operator-root and --data-root",
            paths.dir.display(),
            paths.data.display()
        ));
    }
    let mut report = Report {
        format: FORMAT,
        node: node.to_owned(),
        time: clock::now_rfc3339(),
        namespace: namespace.to_owned(),
        cluster: cluster.to_owned(),
        certificates: certificates::look(&paths.pki(), clock::now_ms()),
        ..Report::default()
    };
    let state = match read::<State>(&paths.state()) {
        Found::Whole(state) => state,
        Found::Missing => {
            report.message = "there is no state file".into();
            State::default()
        }
        Found::Unusable(why) => {
            report.message = format!("the state file {why}");
            State::default()
        }
    };
    let order = order::load(&paths.order(), &state).order;
    // What lies on a node that was retired still is of the life before, and counts for whoever compares.
    let retired = retired(&state);
    report.is_retired = retired.is_some();
    let owner = order
        .as_ref()
        .and_then(|order| identity::newest(order, &state))
        .or_else(|| identity::of(retired?));
    if let Some(owner) = owner {
        (report.cluster_id, report.member_id) =
            (owner.cluster.to_string(), owner.member.to_string());
        report.removed = state.removed.contains(&report.member_id);
    }
    let lineages = [
        state.order_lineage,
        state.identity.as_ref().map_or(0, |i| i.lineage),
        order.as_ref().map_or(0, |o| o.lineage),
    ];
    report.known_lineage = lineages
        .into_iter()
        .chain(state.ended_by.as_ref().map(|record| record.lineage))
        .max()
        .unwrap_or(0);
    report.lineage = retired.map_or(lineages.into_iter().max().unwrap_or(0), |own| own.lineage);
    if report.message.is_empty() {
        report.phase = format!("{:?}", state.phase);
        report.reason.clone_from(&state.reason);
        report.message.clone_from(&state.message);
    }
    report.etcd_version = state.etcd_version.clone().unwrap_or_default();
    report.endpoints.clone_from(&state.known_endpoints);
    let own_name = order.as_ref().map(|order| order.member_name.clone());
    if let Some(order) = &order {
        report.endpoints.extend(order.ask.iter().cloned());
        report.endpoints.push(order.etcd.client_url.clone());
        report.own_endpoint.clone_from(&order.etcd.client_url);
        report.endpoints.sort();
        report.endpoints.dedup();
    }
    match owner {
        Some(owner) => {
            match ask(
                &paths.pki(),
                &report.endpoints,
                &Whose::of(owner.cluster, Some(owner.member), &state),
                ASK,
            )
            .await
            {
                Answer::Members(members) => report.quorum = Some(members.members.len()),
                Answer::Nothing(why) => {
                    let address =
                        missing_address(&report.own_endpoint).map(|missing| format!("; {missing}"));
                    report.no_quorum = why + &address.unwrap_or_default();
                }
            }
        }
        None => report.no_quorum = "this node does not know its etcd cluster ID".into(),
    }
    report.data = all_data(paths, own_name.as_deref(), state.held.as_ref(), &report)?;
    Ok(report)
}

/// Nothing may be lost at all where etcd only cannot listen, and a new one could not either.
pub(super) fn missing_address(own_endpoint: &str) -> Option<String> {
    let ip = strict_address(own_endpoint).map(|own| own.ip()).filter(|ip| !has_address(*ip))?;
    Some(format!(
        "this machine does not have the address {ip} that its member listens on. Add it as a second address and check for \
         quorum again (see {ADDRESSES_CHANGED})"
    ))
}

fn all_data(
    paths: &Paths,
    own_name: Option<&str>,
    held: Option<&Held>,
    report: &Report,
) -> Result<Vec<Data>, String> {
    let entries = match std::fs::read_dir(&paths.data) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(|error| format!("{}: {error}", paths.data.display()))?,
    };
    let mut all = Vec::new();
    for entry in entries {
        let path = entry.map_err(|error| format!("{}: {error}", paths.data.display()))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if !path.is_dir() || path == paths.archive() || path == paths.recovery() {
            continue;
        }
        let mut data = data(&path);
        data.is_own = own_name == Some(name.as_str());
        if data.is_own
            && data.problem.is_empty()
            && (&data.cluster_id, &data.member_id) != (&report.cluster_id, &report.member_id)
        {
            data.problem = format!(
                "its log belongs to member {} of cluster {}, not to this node's member",
                data.member_id, data.cluster_id
            );
        }
        if let Some(held) =
            held.filter(|held| held.member == data.member_id && data.last_index < held.index)
        {
            data.suspect = format!(
                "its log reached index {} before, so the disk is an older copy or the log was truncated",
                held.index
            );
        }
        data.name = name;
        all.push(data);
    }
    all.sort_by(|a, b| (!a.is_own, &a.name).cmp(&(!b.is_own, &b.name)));
    Ok(all)
}

fn data(dir: &Path) -> Data {
    let mut data = Data::default();
    match wal::classify(dir) {
        Ok(wal::DataDir::Empty) => data.problem = "it is empty".into(),
        Ok(wal::DataDir::Damaged(damage)) => data.problem = damage.to_string(),
        Ok(wal::DataDir::Intact(owner)) => {
            (data.cluster_id, data.member_id) =
                (owner.cluster.to_string(), owner.member.to_string());
            let wal_dir = dir.join("member/wal");
            match wal::reach(&wal_dir).and_then(|reach| Ok((reach, wal::history(&wal_dir)?))) {
                Ok((reach, history)) => {
                    (data.last_term, data.last_index, data.commit) =
                        (reach.last_term, reach.last_index, reach.commit);
                    data.voters = history
                        .voters
                        .iter()
                        .map(|all| all.iter().map(ToString::to_string).collect())
                        .collect();
                    if history.damaged {
                        data.suspect =
                            "its log is damaged: unreadable data follows the last valid entry"
                                .into();
                    }
                    if reach.commit > reach.last_index {
                        data.problem = format!(
                            "its log ends at index {}, although index {} was committed",
                            reach.last_index, reach.commit
                        );
                    }
                }
                Err(error) => data.problem = error.to_string(),
            }
            match Db::open(&dir.join("member/snap/db")).map(|mut db| db.revision()) {
                Ok(Ok(revision)) => data.revision = revision,
                Ok(Err(DbError::Busy)) => {}
                Ok(Err(why)) if data.suspect.is_empty() => {
                    data.suspect = format!("its database {why}")
                }
                Err(why) if data.problem.is_empty() => data.problem = format!("its database {why}"),
                Ok(Err(_)) | Err(_) => {}
            }
        }
        Err(error) => data.problem = format!("it cannot be read: {error}"),
    }
    data.db_mib = std::fs::metadata(dir.join("member/snap/db")).map_or(0, |db| db.len() >> 20);
    data
}
