//! Why the etcd of this machine does not run: from its configuration, its files and its log.

use etcd_operator_etcd::db::{Db, DbError};
use etcd_operator_etcd::log::{data_fault, last_error};
use etcd_operator_etcd::wal::{self, DataDir};
use etcd_operator_node::contract::{Paths, State};
use etcd_operator_node::files;
use etcd_operator_node::host::has_address;
use etcd_operator_plan::EtcdHealth;
use etcd_operator_plan::diagnosis::{Facts, Listing};
use etcd_operator_types::{KeeperPhase, url};

use super::local::{Local, Machine, Program, Runner, STATIC_PODS};
use super::logs::last_run;
use crate::links;

/// What was observed, and what to do.
type Fault = (String, String);

const FILES: [&str; 6] = [
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "peer-cert-file",
    "peer-key-file",
    "peer-trusted-ca-file",
];

/// There are none if it responds, or if this machine should have none.
pub(super) fn find(machine: &Machine, facts: &Facts, log: &str) -> Vec<Fault> {
    let Some(local) = &machine.etcd else {
        return Vec::from_iter(missing_manifest(machine, facts));
    };
    let own = facts.members.iter().find(|it| Some(it.listed.id) == local.owner.map(|it| it.member));
    let responds = own.is_some_and(|own| own.listed.health != EtcdHealth::Unknown);
    let has_quorum = facts.listing == Listing::Linearizable;
    // Without a quorum, an etcd that has just started does not respond yet.
    let may_wait =
        !has_quorum && (facts.members.len() > 1 || matches!(facts.listing, Listing::Denied(_)));
    if responds || local.program.is_running && (may_wait || has_quorum && local.owner.is_none()) {
        return Vec::new();
    }
    let log = last_run(log);
    let is_removed =
        has_quorum && local.owner.is_some() && own.is_none() || log.contains("permanently removed");
    let replace = match &local.runner {
        Runner::Keeper(_) if has_quorum => {
            "the operator replaces the member; see `kubectl etcd status`".into()
        }
        Runner::Keeper(_) => format!("keep the data, and see {}", links::QUORUM_LOST),
        _ if has_quorum => {
            format!("the others have the data; see {}#replacing-a-member", links::DOCTOR)
        }
        _ => format!("keep the data, and see {}#a-lost-quorum", links::DOCTOR),
    };
    let removed = is_removed.then(|| "its member was removed from the cluster".to_owned());
    let data = removed
        .or_else(|| damaged_data(&local.program))
        .or_else(|| data_fault(log).map(Into::into));
    let mut all = Vec::from_iter(configuration(&local.program));
    all.extend(data.map(|why| (why, replace)));
    if all.is_empty() {
        all.push(
            keeper(local).or_else(|| logged(log)).unwrap_or_else(|| unexplained(machine, local)),
        );
    }
    let state = if local.program.is_running { "does not respond" } else { "does not run" };
    all.into_iter()
        .map(|(why, next)| (format!("etcd {state} on this machine: {why}"), next))
        .collect()
}

/// An API server that expects etcd on loopback, where nothing would start one.
fn missing_manifest(machine: &Machine, facts: &Facts) -> Option<Fault> {
    if let Some(why) = &machine.unreadable {
        let next = "correct the file; the kubelet then starts etcd";
        return Some((format!("the kubelet cannot run etcd: {why}"), next.into()));
    }
    let servers = machine.api_server.as_ref()?.list("etcd-servers");
    (facts.members.is_empty() && servers.iter().all(|it| url::is_loopback(it))).then(|| {
        let next = "move the file back; only if it is lost, write it again with `kubeadm init phase \
                    etcd local`, after you have checked that its data is in /var/lib/etcd";
        (format!("the API server uses a local etcd, and {STATIC_PODS} has no etcd.yaml"), next.into())
    })
}

fn configuration(etcd: &Program) -> Option<Fault> {
    let listeners = [etcd.list("listen-peer-urls"), etcd.list("listen-client-urls")].concat();
    let mut addresses = listeners.iter().filter_map(|it| url::address(it)).map(|it| it.ip());
    if let Some(ip) = addresses.find(|ip| !has_address(*ip)) {
        let next =
            format!("give the machine that address again, or see {}", links::ADDRESSES_CHANGED);
        return Some((format!("it listens on {ip}, which this machine does not have"), next));
    }
    FILES.iter().find_map(|flag| {
        let file = etcd.file(flag)?;
        let why = std::fs::File::open(&file.path).err()?;
        let next = format!("put the file back, or correct --{flag} in {}", etcd.origin);
        let is_missing = why.kind() == std::io::ErrorKind::NotFound;
        is_missing.then(|| (format!("{} does not exist", file.shown), next))
    })
}

fn damaged_data(etcd: &Program) -> Option<String> {
    let dir = etcd.data_dir();
    // The log may be elsewhere.
    if etcd.get("wal-dir").is_none()
        && let DataDir::Damaged(damage) = wal::classify_shared(&dir.path).ok()?
    {
        return Some(format!("{} has {damage}", dir.shown));
    }
    match Db::open(&etcd.database()).and_then(|mut db| db.revision()).err()? {
        DbError::Io(_) | DbError::Busy => None,
        error => Some(format!("the database in {} {error}", dir.shown)),
    }
}

fn keeper(local: &Local) -> Option<Fault> {
    let Runner::Keeper(dir) = &local.runner else { return None };
    let state = files::read::<State>(&Paths::of(dir.clone(), dir.clone()).state()).ok()??;
    (state.phase != KeeperPhase::Running).then(|| {
        (
            format!("its keeper reports: {}", state.message),
            format!("see {}", links::reason(&state.reason)),
        )
    })
}

fn logged(log: &str) -> Option<Fault> {
    // Go's parser of flags prints its errors as plain text.
    let is_about_flag =
        |line: &&str| line.starts_with("flag provided but") || line.starts_with("invalid value ");
    let error = last_error(log).or_else(|| log.lines().rfind(is_about_flag).map(Into::into))?;
    let next = match error.as_str() {
        it if it.contains("address already in use") => "find what uses the port with `ss -ltnp`",
        it if it.contains("no space left") => {
            "free space; delete nothing in etcd's directory `member`"
        }
        it if it.contains("permission denied") => "give that file to the user that etcd runs as",
        it if it.contains("flag") => "correct that flag; each minor version of etcd removes some",
        _ => "correct that, and keep the data directory as it is",
    };
    Some((format!("its log says: {error}"), next.into()))
}

fn unexplained(machine: &Machine, local: &Local) -> Fault {
    let (why, next) = match local.runner {
        _ if local.program.is_running => (
            "its process exists, and its log has no error",
            "check whether it is paused, or waits for its disk",
        ),
        Runner::Other => ("its log has no error", "run `systemctl status etcd`, and start it"),
        _ if !machine.has_kubelet => {
            ("the kubelet does not run", "run `systemctl status kubelet`, and start it")
        }
        _ => (
            "its log has no error",
            "run `journalctl -u kubelet | grep etcd`; its image may be missing",
        ),
    };
    (why.into(), next.into())
}
