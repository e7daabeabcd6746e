//! What keeps the etcd of this machine from serving its data: from its configuration, its files and
//! its log.
//!
//! An etcd that may be serving is only checked for a deleted or damaged database. For any other,
//! the configuration, the permissions, the data and the open files are checked. If they show no
//! fault, the report has the state of the *keeper* (the operator's supervisor of etcd), or else the
//! last error in etcd's log.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use etcd_operator_etcd::damage;
use etcd_operator_etcd::db::{Db, DbError};
use etcd_operator_etcd::log::{data_fault, last_error};
use etcd_operator_etcd::wal::{self, Damage, DataDir};
use etcd_operator_node::contract::{Paths, State};
use etcd_operator_node::files;
use etcd_operator_node::host::has_address;
use etcd_operator_node::proc::open_files_limit;
use etcd_operator_node::sockets::clients_of_port;
use etcd_operator_plan::EtcdHealth;
use etcd_operator_plan::diagnosis::{Facts, Fault, Listing, Member, Node};
use etcd_operator_types::{KeeperPhase, KeeperReason, url};

use crate::config::{ConfigError, UnusableConfig};
use crate::containers;
use crate::local::{Local, Machine, Program, Runner, children};
use crate::logs::last_run;
use crate::relay::Relay;

/// etcd reserves this many of its file descriptors for itself. Clients may use the rest.
const RESERVED_FILES: u64 = 150;
/// The permission bits of a file's group and of all other users.
const WRITABLE_BY_NON_OWNERS: u32 = 0o022;
const READABLE_BY_NON_OWNERS: u32 = 0o044;
/// etcd's flags that name its certificates and keys.
pub(crate) const FILES: [&str; 6] = [
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "peer-cert-file",
    "peer-key-file",
    "peer-trusted-ca-file",
];

/// Sets the faults, and whether etcd may be serving.
pub(crate) fn add(machine: &Machine, facts: &Facts, log: &str, node: &mut Node) {
    let Some(local) = &machine.etcd else {
        let fault = missing_manifest(machine, facts).or_else(|| stopped_container(machine, facts));
        node.faults.extend(fault);
        return;
    };
    // Stop here if etcd's settings are unknown. The other checks would look in the wrong places.
    if let Some(UnusableConfig { path, error }) = &local.program.config_error {
        node.database = Some(Err(format!("its configuration file {path} cannot be read: {error}")));
        node.may_serve = local.program.is_running;
        node.faults.extend(unusable_configuration(&local.program, path, error));
        return;
    }
    let own = facts.members.iter().find(|member| Some(member.listed.id) == node.member);
    node.may_serve = may_serve(facts, local, own, node);
    if let Some(file) = deleted_database(machine, local) {
        node.faults.push(Fault::Deleted(file));
        return;
    }
    if node.may_serve {
        verify_live_database(local, node);
    } else {
        explain_outage(machine, facts, local, own, last_run(log), node);
    }
}

/// Adds the faults of an etcd that does not serve. `own` is its entry in the member list.
fn explain_outage(
    machine: &Machine,
    facts: &Facts,
    local: &Local,
    own: Option<&Member>,
    log: &str,
    node: &mut Node,
) {
    node.has_stored_no_space_alarm = has_no_space_alarm(&local.program.database());
    let of_data = fault_of_data(facts, local, own, log);
    node.database = Some(check_stopped_database(local, of_data.as_ref()));
    node.faults.extend(missing_address_or_file(&local.program));
    node.faults.extend(no_access(machine, local));
    node.faults.extend(of_data);
    node.faults.extend(too_many_connections(machine, local));
    let has_quorum = facts.listing == Listing::Linearizable;
    // Without a quorum, an etcd that has just started does not respond yet.
    let may_wait = node.process.is_some() && !has_quorum && facts.members.len() > 1;
    if node.faults.is_empty() && !may_wait {
        // Blame the log's last error only if etcd has exited. A running etcd has survived it.
        let logged = || logged_error(log).filter(|_| node.process.is_none());
        node.faults.push(keeper_report(local).or_else(logged).unwrap_or(Fault::Unexplained));
    }
}

/// Whether the database of an etcd that does not serve could be examined, or why not.
fn check_stopped_database(local: &Local, fault: Option<&Fault>) -> Result<(), String> {
    let is_removed = matches!(fault, Some(Fault::Removed));
    match &local.data {
        Some(DataDir::Intact(_)) if is_removed => Err("its member was removed".into()),
        // `fault_of_data` finds no damage in a file that it cannot open, so check that too.
        Some(DataDir::Intact(_)) => Db::open(&local.program.database())
            .map(drop)
            .map_err(|error| format!("the database {error}")),
        Some(DataDir::Empty | DataDir::Damaged(_)) => Err("it has no intact data".into()),
        None => Err("its data directory cannot be read; run this command as root".into()),
    }
}

/// Whether etcd responds, or has a process whose silence may be on this command's side. `own` is its
/// entry in the member list.
fn may_serve(facts: &Facts, local: &Local, own: Option<&Member>, node: &Node) -> bool {
    if own.is_some_and(|own| own.listed.health != EtcdHealth::Unknown) {
        return true;
    }
    let rejects_us =
        matches!(facts.listing, Listing::Denied(_)) || own.is_some_and(|own| own.cannot_be_asked);
    let is_unidentified =
        facts.listing == Listing::Linearizable && own.is_none() && local.owner.is_none();
    node.process.is_some() && (rejects_us || is_unidentified)
}

/// A database that cannot be read now is reported as unchecked, and not as damaged.
fn verify_live_database(local: &Local, node: &mut Node) {
    match Db::open(&local.program.database()).and_then(|mut db| db.verify_revisions()) {
        Err(error @ (DbError::Io(_) | DbError::Busy)) => {
            node.database = Some(Err(format!("the database {error}")))
        }
        Err(error) => node.faults.push(Fault::Damaged(format!("the database {error}"))),
        Ok(()) => node.database = Some(Ok(())),
    }
}

/// Why the member cannot start with its data. A removal comes first, because no repair undoes it.
fn fault_of_data(facts: &Facts, local: &Local, own: Option<&Member>, log: &str) -> Option<Fault> {
    let is_unlisted =
        facts.listing == Listing::Linearizable && local.owner.is_some() && own.is_none();
    if is_unlisted || log.contains("permanently removed") {
        return Some(Fault::Removed);
    }
    let has_no_data = local.data == Some(DataDir::Empty) || is_failed_first_start(local);
    // A member gets its name in the list at its first start.
    let has_started_before = match own {
        Some(member) => !member.listed.name.is_empty(),
        // `kubeadm reset` erases the data with its member list, and leaves the keeper's files.
        None => {
            facts.members.is_empty()
                && keeper_state(local).is_some_and(|state| {
                    state.started_members.iter().any(|id| !state.removed.contains(id))
                })
        }
    };
    if has_no_data && has_started_before {
        return Some(Fault::DataGone);
    }
    damaged_data(local).or_else(|| logged_damage(log)).map(Fault::Damaged)
}

/// Whether the database has the alarm NOSPACE, which etcd raises again at its next start.
fn has_no_space_alarm(database: &Path) -> bool {
    // Each key is an `etcdserverpb.AlarmMember`. Its last field is number 2, in which NOSPACE is 1.
    const NO_SPACE: [u8; 2] = [2 << 3, 1];
    let mut is_raised = false;
    let note = |alarm: &[u8], _: &[u8]| {
        is_raised |= alarm.ends_with(&NO_SPACE);
        Ok(())
    };
    Db::open(database).and_then(|db| db.records::<DbError>(b"alarm", note)).is_ok() && is_raised
}

/// A file descriptor of etcd's process.
struct OpenFile {
    /// Its link in `/proc`.
    link: PathBuf,
    target: PathBuf,
}

fn open_files(machine: &Machine, local: &Local) -> Vec<OpenFile> {
    if local.program.process.is_none() {
        return Vec::new();
    }
    let links = children(&machine.proc_of_etcd().join("fd")).into_iter();
    links.filter_map(|link| Some(OpenFile { target: link.read_link().ok()?, link })).collect()
}

/// The link in `/proc` to a database that was deleted while etcd has it open. A defragmentation
/// briefly leaves a deleted file open too, so this counts only if no new file has taken its place.
fn deleted_database(machine: &Machine, local: &Local) -> Option<String> {
    let mut files = open_files(machine, local).into_iter();
    let deleted = files.find(|file| file.target.ends_with("snap/db (deleted)"))?;
    (!local.program.database().exists()).then(|| deleted.link.display().to_string())
}

/// Finds that clients have used up etcd's file descriptors, and names the one with the most.
fn too_many_connections(machine: &Machine, local: &Local) -> Option<Fault> {
    let proc = machine.proc_of_etcd();
    let open = open_files(machine, local);
    let limit = open_files_limit(&proc).filter(|_| !open.is_empty())?;
    let urls = local.program.client_urls();
    let ports = BTreeSet::from_iter(urls.iter().filter_map(|url| url::host_and_port(url)?.1));
    let mut clients =
        Vec::from_iter(ports.into_iter().flat_map(|port| clients_of_port(&proc, port)));
    clients.sort_unstable();
    let by_client = clients.chunk_by(|first, second| first == second);
    let client = by_client.max_by_key(|connections| connections.len())?.first().copied();
    let is_full = open.len().min(clients.len()) as u64 + RESERVED_FILES >= limit;
    is_full.then_some(Fault::TooManyConnections { limit, client })
}

/// An API server that expects etcd on loopback, where nothing would start one.
fn missing_manifest(machine: &Machine, facts: &Facts) -> Option<Fault> {
    if let Some(why) = &machine.unreadable {
        return Some(Fault::UnreadableManifest(why.clone()));
    }
    let servers = machine.api_server.as_ref()?.list("etcd-servers");
    let is_missing = facts.members.is_empty() && !matches!(facts.listing, Listing::Denied(_));
    let expects_relay = Relay::of_api_server(machine).is_some();
    (is_missing && !expects_relay && servers.iter().all(|url| url::is_loopback(url)))
        .then_some(Fault::MissingManifest)
}

/// An old container is no fault while an etcd responds, or while the control plane is elsewhere.
fn stopped_container(machine: &Machine, facts: &Facts) -> Option<Fault> {
    // With `--root`, etcd's default port is not tried.
    let has_no_endpoint = !machine.is_at_own_root() && machine.api_server.is_none();
    let has_failed = matches!(facts.listing, Listing::Failed(_));
    let is_silent = facts.members.is_empty() && (has_failed || has_no_endpoint);
    let is_missed = is_silent && machine.nodes_in_containers.is_empty();
    is_missed.then(|| containers::last_stopped(machine))?
}

fn unusable_configuration(etcd: &Program, path: &str, error: &ConfigError) -> Option<Fault> {
    let path = path.to_owned();
    match error {
        ConfigError::Invalid(error) => {
            Some(Fault::InvalidConfiguration { path, error: error.clone() })
        }
        // A missing file is no fault while etcd runs, because it may be generated at each start.
        ConfigError::Unreadable(error) => {
            let is_missing = error.kind() == std::io::ErrorKind::NotFound && !etcd.is_running;
            is_missing.then_some(Fault::MissingFile { path, flag: "config-file" })
        }
    }
}

fn missing_address_or_file(etcd: &Program) -> Option<Fault> {
    let listeners = [etcd.list("listen-peer-urls"), etcd.list("listen-client-urls")].concat();
    let mut addresses =
        listeners.iter().filter_map(|url| url::address(url)).map(|address| address.ip());
    if let Some(ip) = addresses.find(|ip| !has_address(*ip)) {
        return Some(Fault::MissingAddress(ip));
    }
    FILES.into_iter().find_map(|flag| {
        let file = etcd.file(flag)?;
        let is_missing =
            std::fs::File::open(&file.path).err()?.kind() == std::io::ErrorKind::NotFound;
        is_missing.then_some(Fault::MissingFile { path: file.shown, flag })
    })
}

/// Finds data that etcd's user cannot write, or a key that it cannot read, as after a restore by root.
/// Groups and ACLs are left to etcd's own error.
fn no_access(machine: &Machine, local: &Local) -> Option<Fault> {
    let user = local.program.user.as_ref().filter(|user| *user != "root")?;
    let id = user_id(machine, user).filter(|id| *id != 0)?;
    let lacks = |path: &Path, bits: u32| {
        path.metadata().is_ok_and(|file| file.uid() != id && file.mode() & bits == 0)
    };
    let dir = local.program.data_dir();
    let member = dir.path.join("member");
    let data = [dir.path.clone(), member.clone(), local.program.database()].into_iter();
    let mut data = data.chain(children(&member)).chain(children(&member.join("wal")));
    let mut keys = FILES.iter().filter_map(|flag| local.program.file(flag));
    let file = if data.any(|path| lacks(&path, WRITABLE_BY_NON_OWNERS)) {
        dir
    } else {
        keys.find(|key| lacks(&key.path, READABLE_BY_NON_OWNERS))?
    };
    Some(Fault::NoAccess { path: file.shown, user: user.clone() })
}

/// The ID of a user that is given by number or by name.
fn user_id(machine: &Machine, user: &str) -> Option<u32> {
    if let Ok(id) = user.parse() {
        return Some(id);
    }
    let accounts = std::fs::read_to_string(machine.path("/etc/passwd")).ok()?;
    // Each line starts with `NAME:PASSWORD:ID`.
    let prefix = format!("{user}:");
    accounts.lines().find_map(|line| line.strip_prefix(&prefix)?.split(':').nth(1)?.parse().ok())
}

/// Whether the data directory has only what a failed first start leaves. etcd creates an empty
/// database before it checks `--initial-cluster`, and the WAL only afterwards.
fn is_failed_first_start(local: &Local) -> bool {
    let is_unwritten = |mut database: Db| {
        matches!(database.revision(), Ok(0)) && matches!(database.applied_index(), Ok(0))
    };
    local.data == Some(DataDir::Damaged(Damage::DbWithoutWal))
        && local.owner.is_none()
        && local.stored_members.is_empty()
        && Db::open(&local.program.database()).is_ok_and(is_unwritten)
}

fn damaged_data(local: &Local) -> Option<String> {
    let dir = local.program.data_dir().path;
    let wal_dir = local.program.wal_dir();
    match &local.data {
        // The WAL is not missing: `--wal-dir` puts it outside of the data directory.
        Some(DataDir::Damaged(Damage::DbWithoutWal)) if wal::owner(&wal_dir).is_ok() => {}
        Some(DataDir::Damaged(_)) if is_failed_first_start(local) => return None,
        Some(DataDir::Damaged(damage)) => return Some(format!("it has {damage}")),
        Some(DataDir::Intact(_)) => {}
        Some(DataDir::Empty) | None => return None,
    }
    // Report damage only if the file has not changed during the read. An etcd that hangs may still
    // commit, and a read that meets a commit finds false damage.
    let before = files::stamp(&local.program.database());
    let damage = damage::of_database(&dir).or_else(|| damage::of_log(&dir, &wal_dir));
    let is_settled = !local.program.is_running || files::stamp(&local.program.database()) == before;
    damage.filter(|_| is_settled)
}

fn logged_damage(log: &str) -> Option<String> {
    let lease = "etcd has found keys whose lease is missing (\"failed to attach a lease\")";
    let fault = data_fault(log).or(log.contains("failed to attach a lease").then_some(lease));
    fault.map(|fault| match last_error(log) {
        Some(error) => format!("{fault}; its log says: {error}"),
        None => fault.into(),
    })
}

fn keeper_state(local: &Local) -> Option<State> {
    let Runner::Keeper(dir) = &local.runner else { return None };
    files::read(&Paths::of(dir.clone(), dir.clone()).state()).ok()?
}

fn keeper_report(local: &Local) -> Option<Fault> {
    let state = keeper_state(local)?;
    // A keeper that was killed together with its etcd has left the phase Running.
    if let Some(message) = state.earlier_kills.filter(|_| !local.program.is_running) {
        return Some(Fault::Keeper { reason: KeeperReason::EtcdExited.to_string(), message });
    }
    (state.phase != KeeperPhase::Running)
        .then_some(Fault::Keeper { reason: state.reason, message: state.message })
}

fn logged_error(log: &str) -> Option<Fault> {
    // Go's parser of flags prints its errors as plain text.
    let is_about_flag =
        |line: &&str| line.starts_with("flag provided but") || line.starts_with("invalid value ");
    last_error(log).or_else(|| log.lines().rfind(is_about_flag).map(Into::into)).map(Fault::Logged)
}
