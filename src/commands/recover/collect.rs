//! Collects the report of this node from its files and from the members. It changes nothing.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_etcd::db::{Db, DbError};
use etcd_operator_etcd::wal;
use etcd_operator_node::contract::{Layout, Order, Paths, RequiredIndex, State};
use etcd_operator_node::control_plane::children;
use etcd_operator_node::files::{read, stamp};
use etcd_operator_node::host::has_address;
use etcd_operator_node::peers::{self, ExpectedCluster, member_list_after_election};
use etcd_operator_node::recover::retired;
use etcd_operator_node::{identity, order};
use etcd_operator_types::KeeperReason;
use etcd_operator_types::inspection::{Data, FORMAT, Report};
use etcd_operator_types::url::strict_address;

use crate::certificates;
use crate::error::RecoverError;
use crate::target::Target;

/// How long the members may take to answer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The database within a member's data directory.
pub const DB_FILE: &str = "member/snap/db";

/// Reads this node's files, and asks the members whether they have a quorum.
pub async fn collect(target: &Target) -> Result<Report, RecoverError> {
    let paths = target.paths();
    if !paths.dir.is_dir() && !paths.data.is_dir() {
        return Err(RecoverError::UnknownCluster { dir: paths.dir, data: paths.data });
    }
    let mut report = Report {
        format: FORMAT,
        node: target.node_name(),
        time: clock::now().to_string(),
        namespace: target.namespace.clone(),
        cluster: target.cluster.clone(),
        certificates: certificates::check_all(&paths, clock::now()),
        ..Report::default()
    };
    let state = read_state(&paths, &mut report);
    let order = order::load(&paths.order(), &state).order;
    add_lineage(&mut report, &state, order.as_ref());
    add_endpoints(&mut report, &state, order.as_ref());
    // A retired node still has its data of the previous lineage, which counts in a comparison.
    let owner = order
        .as_ref()
        .and_then(|order| identity::newest(order, &state))
        .or_else(|| identity::of(retired(&state)?));
    if let Some(owner) = owner {
        report.cluster_id = owner.cluster.to_string();
        report.member_id = owner.member.to_string();
        report.removed = state.removed.contains(&report.member_id);
        let expected = ExpectedCluster::new(owner.cluster, Some(owner.member), &state);
        // The advice for a lost quorum is to stop members, which would harm a cluster that has only
        // lost its leader.
        let pki = paths.pki();
        match member_list_after_election(&pki, &report.endpoints, &expected, QUERY_TIMEOUT).await {
            Ok(list) => report.quorum = Some(list.members.len()),
            Err(error) => {
                let hint = missing_address(&report.own_endpoint)
                    .map(|ip| format!("; {}", RecoverError::MissingAddress(ip)));
                report.no_quorum = format!("{error}{}", hint.unwrap_or_default());
            }
        }
    } else {
        report.no_quorum = "this node does not know its etcd cluster ID".into();
    }
    let own_name = order.as_ref().map(|order| order.member_name.as_str());
    report.data = data_dirs(&paths, own_name, state.required_index.as_ref(), &report)?;
    Ok(report)
}

/// Whether the member of the keeper's last order serves with a quorum.
pub async fn has_quorum(paths: &Paths, state: &State) -> bool {
    let Some(order) = state.last_order.as_deref() else { return false };
    let Some(owner) = identity::newest(order, state) else { return false };
    let expected = ExpectedCluster::new(owner.cluster, Some(owner.member), state);
    let endpoints = [order.etcd.client_url.clone()];
    peers::member_list(&paths.pki(), &endpoints, &expected, QUERY_TIMEOUT).await.is_ok()
}

/// The member's IP address, if this machine does not have it. etcd cannot listen then, even with
/// intact data, and a recovered one could not either.
pub fn missing_address(own_endpoint: &str) -> Option<IpAddr> {
    strict_address(own_endpoint).map(|own| own.ip()).filter(|ip| !has_address(*ip))
}

/// Reads the keeper's state and copies its status into the report. An unusable file counts as an
/// empty state.
fn read_state(paths: &Paths, report: &mut Report) -> State {
    match read::<State>(&paths.state()) {
        Ok(Some(state)) => {
            report.phase = state.phase.to_string();
            report.reason.clone_from(&state.reason);
            report.message.clone_from(&state.message);
            report.etcd_version = state.etcd_version.clone().unwrap_or_default();
            return state;
        }
        Ok(None) => report.message = "there is no state file".into(),
        Err(error) => report.message = format!("the state file {error}"),
    }
    State::default()
}

fn add_lineage(report: &mut Report, state: &State, order: Option<&Order>) {
    let recorded = state.identity.as_ref().map_or(0, |identity| identity.lineage);
    let own = state.order_lineage.max(recorded).max(order.map_or(0, |order| order.lineage));
    let retired = retired(state);
    report.is_retired = retired.is_some();
    report.lineage = retired.map_or(own, |identity| identity.lineage);
    report.known_lineage = own.max(state.superseded_by.as_ref().map_or(0, |record| record.lineage));
}

fn add_endpoints(report: &mut Report, state: &State, order: Option<&Order>) {
    report.endpoints.clone_from(&state.known_endpoints);
    if let Some(order) = order {
        report.endpoints.extend(order.peers.iter().cloned());
        report.endpoints.push(order.etcd.client_url.clone());
        report.own_endpoint.clone_from(&order.etcd.client_url);
        report.endpoints.sort();
        report.endpoints.dedup();
    }
}

/// Inspects all data directories of the cluster. The node's own member comes first.
fn data_dirs(
    paths: &Paths,
    own_name: Option<&str>,
    required: Option<&RequiredIndex>,
    report: &Report,
) -> Result<Vec<Data>, RecoverError> {
    let mut all = Vec::new();
    for name in member_names(paths, own_name)? {
        let mut data = data_dir(paths, &name);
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
        let has_keeper_refused = matches!(report.reason.parse(), Ok(KeeperReason::DataCorrupt));
        if data.is_own && data.problem.is_empty() && has_keeper_refused {
            data.problem = format!("its keeper reports: {}", report.message);
        }
        if let Some(required) = required
            && required.member == data.member_id
            && data.last_index < required.index
        {
            data.suspect = match required.index {
                RequiredIndex::OF_DELETED_LOG => {
                    "its log was deleted, and an older copy was put in its place".into()
                }
                index => format!(
                    "its log reached index {index} before, so the disk is an older copy or the log \
                     was truncated"
                ),
            };
        }
        data.name = name;
        all.push(data);
    }
    all.sort_by(|a, b| (!a.is_own, &a.name).cmp(&(!b.is_own, &b.name)));
    Ok(all)
}

fn member_names(paths: &Paths, own_name: Option<&str>) -> Result<Vec<String>, RecoverError> {
    if paths.layout != Layout::PerMember {
        return Ok(vec![own_name.unwrap_or_default().to_owned()]);
    }
    let entries = match std::fs::read_dir(&paths.data) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(RecoverError::file(&paths.data))?,
    };
    let mut names = Vec::new();
    for entry in entries {
        let path = entry.map_err(RecoverError::file(&paths.data))?.path();
        if path.is_dir() && path != paths.archive() && path != paths.recovery() {
            names.push(path.file_name().unwrap_or_default().to_string_lossy().into_owned());
        }
    }
    Ok(names)
}

fn data_dir(paths: &Paths, name: &str) -> Data {
    let mut data = Data::default();
    let dir = paths.member(name);
    let wal_dir = dir.join("member/wal");
    match etcd_operator_node::disk::classify(paths, name) {
        Ok(wal::DataDir::Empty) => data.problem = "it is empty".into(),
        Ok(wal::DataDir::Damaged(damage)) => {
            // The log of a lost database still counts in a comparison.
            let _ = add_log(&mut data, &wal_dir);
            data.problem = damage.to_string();
        }
        Ok(wal::DataDir::Intact(_)) => {
            if let Err(error) = add_log(&mut data, &wal_dir) {
                data.problem = error.to_string();
            }
            add_database(&mut data, &dir);
        }
        Err(error) => data.problem = format!("it cannot be read: {error}"),
    }
    data.db_mib = std::fs::metadata(dir.join(DB_FILE)).map_or(0, |db| db.len() >> 20);
    data
}

fn add_log(data: &mut Data, wal_dir: &Path) -> Result<(), wal::WalError> {
    let owner = wal::owner(wal_dir)?;
    data.cluster_id = owner.cluster.to_string();
    data.member_id = owner.member.to_string();
    let position = wal::position(wal_dir)?;
    let history = wal::history(wal_dir)?;
    data.last_term = position.last_term;
    data.last_index = position.last_index;
    data.commit = position.commit;
    data.voters =
        history.voters.iter().map(|ids| ids.iter().map(ToString::to_string).collect()).collect();
    if history.damaged {
        data.suspect = "its log is damaged: unreadable data follows the last valid entry".into();
    }
    if position.commit > position.last_index {
        data.problem = format!(
            "its log ends at index {}, although index {} was committed",
            position.last_index, position.commit
        );
    }
    Ok(())
}

/// Reads the whole database, because etcd may panic on any damaged page, or serve what is left.
fn add_database(data: &mut Data, dir: &Path) {
    let file = dir.join(DB_FILE);
    let before = stamp(&file);
    let required = index_required_by_snapshot(dir, data.commit);
    let verified = Db::open(&file).and_then(|mut db| {
        data.revision = db.revision()?;
        db.verify()
    });
    // Even a damaged database may show that the log has lost its end.
    let applied = Db::open(&file).and_then(|mut db| db.applied_index());
    // The pages that a running etcd rewrites meanwhile only look damaged.
    if !data.problem.is_empty() || stamp(&file) != before {
        return;
    }
    // A running etcd may have appended to the log since that was read.
    let log_end = || wal::position(&dir.join("member/wal")).map_or(0, |end| end.last_index);
    match (applied, verified) {
        // etcd panics if it has to start a cluster from such data, and the log is no evidence either.
        (Ok(applied), _) if applied > data.last_index && applied > log_end() => {
            data.problem = format!(
                "its log ends at index {}, although its database has reached index {applied}",
                data.last_index
            );
            if data.suspect.is_empty() {
                data.suspect = "its log has lost entries that were applied".into();
            }
        }
        (Ok(applied), Ok(())) if applied < required => {
            data.problem = format!(
                "its database is stale: it ends at index {applied}, although it had reached index \
                 {required}"
            );
        }
        (Ok(_), Ok(())) | (Err(DbError::Busy), _) | (_, Err(DbError::Busy)) => {}
        (_, Err(error)) | (Err(error), _) => data.problem = format!("its database {error}"),
    }
}

/// The index that the database must have reached, or 0. etcd replays the log only from its newest
/// committed Raft snapshot, `TERM-INDEX.snap`. It replaces an older database with `INDEX.snap.db` if
/// a leader has sent that, and panics otherwise.
fn index_required_by_snapshot(dir: &Path, commit: u64) -> u64 {
    let snap_dir = dir.join("member/snap");
    let indexes = children(&snap_dir).into_iter().filter_map(|file| {
        let (_, index) = file.file_name()?.to_str()?.strip_suffix(".snap")?.split_once('-')?;
        u64::from_str_radix(index, 16).ok()
    });
    let newest = indexes.filter(|index| *index <= commit).max();
    newest.filter(|index| !snap_dir.join(format!("{index:016x}.snap.db")).exists()).unwrap_or(0)
}
