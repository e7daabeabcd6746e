//! Making the data of a recovered cluster, beside the old: with the etcd and the etcdutl of the image.
//!
//! A survivor's data is copied; its log is settled up to the last entry ([`wal::settle`]), since etcd would throw away what lies above the commit index that was
//! saved; an etcd that nobody else can reach applies it, alone (`--force-new-cluster`). That keeps the cluster's ID, under which the old members would still
//! find a quorum, so that its database is restored like any snapshot: under new IDs, with a revision far above all that a client may have seen, and all before
//! it compacted, so that whoever watches lists anew.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_operator_etcd::db::Db;
use etcd_operator_etcd::wal::{self, DataDir, Owner};
use etcd_operator_node::contract::{Order, Recovery, RecoveryStep, Source};
use etcd_operator_node::disk;
use etcd_operator_types::url::strict_address;
use tokio::task::JoinHandle;

use crate::child::{Ended, Etcd, Event, Events, reap_all, reap_orphans};
use crate::clock::now;
use crate::last_words::last_words;
use crate::ready;
use crate::supervise::Keeper;

/// Added to the revision by the first recovery: more than any cluster writes between a backup and its loss (etcd takes some 10,000 writes per second: a day and
/// more).
const BUMP_REVISION: u64 = 1_000_000_000;
/// It doubles with each life, so that it is more than all the ones before together: they may begin from the same backup. At some time that is enough.
const MOST_DOUBLINGS: u64 = 30;
/// How long etcd may take to apply a survivor's log and to be ready. A database of 8 GiB on a slow disk takes minutes.
const APPLIED_WITHIN: Duration = Duration::from_secs(1800);
/// How often it is asked.
const POLL: Duration = Duration::from_millis(100);
/// How much of a tool's last line a message gets, in characters.
const SHORT: usize = 300;

/// What is made in [`etcd_operator_node::contract::Paths::recovery`].
pub(crate) const MADE_ON_THE_WAY: [&str; 4] = [COPY, DATA, "etcd.log", "etcdutl.log"];
/// The copy of a survivor's data.
const COPY: &str = "copy";
/// The data of the new cluster.
pub(crate) const DATA: &str = "data";

/// Why there is no new data.
#[derive(Debug)]
pub(crate) enum Cut {
    /// The keeper was told to end; it is begun anew at its next start.
    Terminated,
    /// It is not possible.
    Failed(String),
}

impl From<String> for Cut {
    fn from(why: String) -> Self {
        Self::Failed(why)
    }
}

impl Keeper {
    /// Makes the data of the new cluster's only member in [`etcd_operator_node::contract::Paths::recovery`]. What was begun before is thrown away.
    pub(crate) async fn rebuild(
        &mut self,
        recovery: &Recovery,
        order: &Order,
        owner: Owner,
    ) -> Result<(), Cut> {
        let work = self.paths.recovery();
        let (copy, data) = (work.join(COPY), work.join(DATA));
        for left in [&copy, &data] {
            match fs::remove_dir_all(left) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(at(left)(error).into());
                }
                _ => {}
            }
        }
        fs::create_dir_all(&work).map_err(at(&work))?;
        let (snapshot, is_plain_db) = match &recovery.from {
            Source::Snapshot => (self.paths.snapshot_to_recover(&recovery.id), false),
            Source::Survivor { last_term, last_index, .. } => {
                self.say(recovery, "copying the data of this member");
                let from = self.paths.member(&order.member_name);
                let (of, to) = (from.clone(), copy.clone());
                // Held while it is read: no etcd works on it.
                self.beside(tokio::task::spawn_blocking(move || {
                    let _locks = disk::lock(&of).map_err(|error| error.to_string())?;
                    copy_dir(&of.join("member"), &to.join("member"))
                }))
                .await??;
                let settled =
                    wal::settle(&copy.join("member/wal")).map_err(|error| error.to_string())?;
                if (settled.last_term, settled.last_index) != (*last_term, *last_index) {
                    return Err(Cut::Failed(format!(
                        "the log ends at term {} and index {}, but ended at term {last_term} and index {last_index} when it was \
                         inspected; inspect the node again",
                        settled.last_term, settled.last_index
                    )));
                }
                self.say(recovery, "replaying the write-ahead log");
                self.apply(order, &copy).await?;
                (copy.join("member/snap/db"), true)
            }
            Source::Retire => {
                return Err(Cut::Failed("no data is built on a node that is being retired".into()));
            }
        };
        if !snapshot.is_file() {
            return Err(Cut::Failed(format!("{} does not exist", snapshot.display())));
        }
        self.say(recovery, "building the data of the new cluster");
        let peer_url = &order.etcd.peer_url;
        let mut args = vec![
            "snapshot".to_owned(),
            "restore".to_owned(),
            snapshot.display().to_string(),
            format!("--name={}", order.member_name),
            format!("--initial-cluster={}={peer_url}", order.member_name),
            format!("--initial-advertise-peer-urls={peer_url}"),
            format!("--initial-cluster-token={}", recovery.id),
            format!("--data-dir={}", data.display()),
            format!(
                "--bump-revision={}",
                bump(recovery.lineage)
                    .max(above(&self.paths.member(&order.member_name), &snapshot))
            ),
            "--mark-compacted".to_owned(),
        ];
        if is_plain_db {
            // It has no digest behind it.
            args.push("--skip-hash-check".to_owned());
        }
        let (tool, log) = (self.args.etcd.with_file_name("etcdutl"), work.join("etcdutl.log"));
        let child = spawn(&tool, &args, &log)?;
        let ended = until_end(&mut self.events, &child).await?;
        if !ended.is_success() {
            return Err(Cut::Failed(format!("etcdutl snapshot restore: {ended}{}", said(&log))));
        }
        match wal::classify(&data).map_err(at(&data))? {
            DataDir::Intact(made) if made == owner => {}
            other => {
                return Err(Cut::Failed(format!(
                    "etcdutl did not produce the data of member {}: {other:?}",
                    owner.member
                )));
            }
        }
        let dir = File::open(&work).map_err(at(&work))?;
        self.beside(tokio::task::spawn_blocking(move || {
            rustix::fs::syncfs(&dir).map_err(io::Error::from)
        }))
        .await?
        .map_err(at(&work))?;
        Ok(())
    }

    fn say(&mut self, recovery: &Recovery, what: &str) {
        tracing::info!(id = recovery.id, what, "recovering");
        self.note_recovery(recovery, RecoveryStep::Building, what);
        self.save("recovery progress");
    }

    /// Runs an etcd on the copy that takes no part in anything: at loopback, at a port that no client knows.
    async fn apply(&mut self, order: &Order, copy: &Path) -> Result<(), Cut> {
        let log = self.paths.recovery().join("etcd.log");
        let child = spawn(&self.args.etcd.clone(), &alone(order, &self.paths.pki(), copy)?, &log)?;
        until_ready(&mut self.events, &child, (ready::APPLIED, order.etcd.metrics_port), &log)
            .await?;
        // It writes what it has applied before it ends.
        child.terminate();
        let ended = until_end(&mut self.events, &child).await?;
        if ended.is_as_told() {
            Ok(())
        } else {
            Err(Cut::Failed(format!(
                "etcd on a copy of the data exited with {ended}{}",
                said(&log)
            )))
        }
    }

    /// Waits for work on another thread, which is left alone when the keeper is told to end.
    async fn beside<T>(&mut self, mut work: JoinHandle<T>) -> Result<T, Cut> {
        loop {
            tokio::select! {
                done = &mut work => return done.map_err(|error| Cut::Failed(error.to_string())),
                event = self.events.next(now() + POLL) => match event {
                    Event::Terminate => return Err(Cut::Terminated),
                    Event::Child => reap_orphans(),
                    Event::Time => {}
                },
            }
        }
    }
}

/// Waits until an etcd that only this process asks says `what` at its port for metrics.
pub(crate) async fn until_ready(
    events: &mut Events,
    child: &Etcd,
    (what, metrics_port): (&str, u16),
    log: &Path,
) -> Result<(), Cut> {
    let until = now() + APPLIED_WITHIN;
    loop {
        match events.next(now() + POLL).await {
            Event::Terminate => return Err(kill(events, child).await),
            Event::Child => {
                if let Some(ended) = child.reap() {
                    return Err(Cut::Failed(format!(
                        "etcd failed to start on a copy of the data: {ended}{}",
                        said(log)
                    )));
                }
            }
            Event::Time => {}
        }
        if ready::is(what, metrics_port).await {
            return Ok(());
        }
        if now() >= until {
            let _ = kill(events, child).await;
            return Err(Cut::Failed(format!(
                "etcd on a copy of the data was not ready within {} s{}",
                APPLIED_WITHIN.as_secs(),
                said(log)
            )));
        }
    }
}

/// Waits for a child to end.
pub(crate) async fn until_end(events: &mut Events, child: &Etcd) -> Result<Ended, Cut> {
    loop {
        if let Some(ended) = child.reap() {
            return Ok(ended);
        }
        if events.next(now() + POLL).await == Event::Terminate {
            return Err(kill(events, child).await);
        }
    }
}

pub(crate) async fn kill(events: &mut Events, child: &Etcd) -> Cut {
    child.kill();
    while child.reap().is_none() {
        let _ = events.next(now() + POLL).await;
    }
    Cut::Terminated
}

/// How far the revisions of a life are above those that it begins from.
fn bump(lineage: u64) -> u64 {
    BUMP_REVISION << lineage.saturating_sub(2).min(MOST_DOUBLINGS)
}

/// The same as far as the data says that lies here: it may have begun from a backup of another cluster, which had come further than any that follows.
fn above(old: &Path, new: &Path) -> u64 {
    let revision = |db: &Path| {
        Db::open(db)
            .and_then(|mut db| db.revision())
            .ok()
            .and_then(|revision| u64::try_from(revision).ok())
    };
    let both = revision(&old.join("member/snap/db")).zip(revision(new));
    both.map_or(0, |(old, new)| old.saturating_sub(new) + BUMP_REVISION)
}

/// Its flags: of the order's, those that the copy needs to be read.
fn alone(order: &Order, pki: &Path, copy: &Path) -> Result<Vec<String>, Cut> {
    let port = |url: &str| {
        strict_address(url)
            .map(|address| address.port())
            .ok_or_else(|| Cut::Failed(format!("{url} is not https://IP:PORT")))
    };
    // Nobody of the cluster asks there.
    let peer = format!("https://127.0.0.1:{}", port(&order.etcd.peer_url)?);
    let client = format!("https://127.0.0.1:{}", order.etcd.client_http_port);
    let mut flags = vec![
        format!("--name={}", order.member_name),
        format!("--data-dir={}", copy.display()),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-metrics-urls=http://127.0.0.1:{}", order.etcd.metrics_port),
        format!("--initial-cluster={}={peer}", order.member_name),
        "--initial-cluster-state=existing".to_owned(),
        "--force-new-cluster=true".to_owned(),
        "--logger=zap".to_owned(),
        "--log-outputs=stderr".to_owned(),
    ];
    flags.extend(with_tls(pki));
    if order.etcd.quota_backend_bytes != 0 {
        flags.push(format!("--quota-backend-bytes={}", order.etcd.quota_backend_bytes));
    }
    Ok(flags)
}

/// Whom it believes, and how it shows who it is.
pub(crate) fn with_tls(pki: &Path) -> Vec<String> {
    let of = |flag: &str, file: &str| format!("--{flag}={}", pki.join(file).display());
    vec![
        "--client-cert-auth=true".to_owned(),
        of("trusted-ca-file", "ca.crt"),
        of("cert-file", "server.crt"),
        of("key-file", "server.key"),
        "--peer-client-cert-auth=true".to_owned(),
        of("peer-trusted-ca-file", "ca.crt"),
        of("peer-cert-file", "peer.crt"),
        of("peer-key-file", "peer.key"),
    ]
}

pub(crate) fn spawn(binary: &Path, args: &[String], log: &Path) -> Result<Etcd, Cut> {
    // Whatever ended before is not this one.
    drop(reap_all());
    let output = File::create(log).map_err(at(log))?;
    Etcd::spawn(binary, args, Some(output))
        .map_err(|error| Cut::Failed(format!("{}: {error}", binary.display())))
}

/// What a tool said last.
pub(crate) fn said(log: &Path) -> String {
    let text =
        fs::read(log).map(|text| String::from_utf8_lossy(&text).into_owned()).unwrap_or_default();
    let last = || {
        text.lines()
            .rev()
            .find(|line| !line.trim().is_empty())
            .map(|line| line.chars().take(SHORT).collect())
    };
    last_words(&text).or_else(last).map(|words: String| format!(": {words}")).unwrap_or_default()
}

pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> String {
    let path: PathBuf = path.to_owned();
    move |error| format!("{}: {error}", path.display())
}

/// Copies a directory; the file system may share the blocks.
fn copy_dir(from: &Path, to: &Path) -> Result<(), String> {
    fs::create_dir_all(to).map_err(at(to))?;
    for entry in fs::read_dir(from).map_err(at(from))? {
        let entry = entry.map_err(at(from))?;
        let (path, target) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type().map_err(at(&path))?.is_dir() {
            copy_dir(&path, &target)?;
        } else {
            fs::copy(&path, &target).map_err(at(&path))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_life_begins_above_all_that_any_before_it_may_have_reached_from_the_same_backup() {
        for lineage in 2..32 {
            // Each from the one before, and this one from where the first began.
            let before: u64 = (2..lineage).map(bump).sum();
            assert!(bump(lineage) >= before + BUMP_REVISION, "{lineage}");
        }
        assert!(i64::try_from(2 * bump(u64::MAX)).is_ok());
    }
}
