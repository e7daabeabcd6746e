//! Requests a recovery: checks its preconditions, writes the request for the keeper, and follows it to the end.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;
use std::time::{Duration, Instant};

use clap::Args;
use etcd_operator_agent::restore::has_cluster;
use etcd_operator_backup::{Proven, Room, fetch, make_plain, manifest_beside, write_plain};
use etcd_operator_etcd::client::{EtcdClient, Tls};
use etcd_operator_node::binary::boot_id;
use etcd_operator_node::contract::{
    FORMAT, Paths, Recovery, RecoveryState, RecoveryStep, Source, State,
};
use etcd_operator_node::files::{Found, read, write};
use etcd_operator_node::order::is_datastores;
use etcd_operator_node::recover::starts_with;
use etcd_operator_node::{ARCHIVE_LIMIT, disk};
use etcd_operator_types::url::strict_address;

use super::certificates::complaint;
use super::report::missing_address;
use super::{Here, Report, certificates, compare, read_reports};
use crate::cli::fail;
use crate::links::ALL_MACHINES_LOST;
use crate::output::{Format, Output, outln};

/// How long the keeper may take to look at the order. It looks ten times a second; before that it may stop an etcd, which takes up to 30 s.
const SEEN_WITHIN: Duration = Duration::from_secs(60);
/// How often it is looked how far it is.
const POLL: Duration = Duration::from_millis(200);
/// How long etcd may take to serve on the new data: some minutes with 8 GiB on a slow disk.
const RECORDED_WITHIN: Duration = Duration::from_secs(1800);
/// For another member to answer.
const ASK: Duration = Duration::from_secs(3);
/// The free space that is asked for is that of so many copies of the database, at most: the one that it is made of, and the new one.
const COPIES: u64 = 2;
/// A segment of etcd's log, without which it does not start, bytes.
const RESERVE: u64 = 64 << 20;

/// Where a backup lies.
#[derive(Clone)]
enum Stored {
    File(PathBuf),
    Url(String),
}

impl FromStr for Stored {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once("://") {
            None => Ok(Self::File(text.into())),
            Some(("https", _)) => Ok(Self::Url(text.to_owned())),
            Some((scheme, _)) => Err(format!(
                "{scheme}:// is not supported; use a presigned https URL (aws s3 presign), or copy the backup to this node"
            )),
        }
    }
}

/// Omits the query string, which holds the signature.
impl fmt::Display for Stored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(file) => write!(f, "{}", file.display()),
            Self::Url(url) => f.write_str(url.split(['?', '#']).next().unwrap_or_default()),
        }
    }
}

impl Stored {
    /// As far as it is known before it is read.
    fn length(&self) -> Result<u64, String> {
        match self {
            Self::File(file) => std::fs::metadata(file)
                .map(|file| file.len())
                .map_err(|error| format!("{self}: {error}")),
            Self::Url(_) => Ok(0),
        }
    }
}

/// What is left on the disk while a backup is written to it, whose size nobody may know.
struct Left<'p>(&'p Paths);

impl Room for Left<'_> {
    fn check(&self, bytes: u64) -> Result<(), String> {
        room(self.0, bytes.max(RESERVE))
    }
}

/// What must be said of the rest of the cluster.
#[derive(Args)]
pub(super) struct Rest {
    /// Address of another node of the cluster that is powered off, has lost its disk, or was fenced with `recover retire`
    /// (comma-separated or repeated).
    ///
    /// Every other member must be listed. A powered-off node must not start where it cannot reach this node, because two such
    /// nodes would form the old cluster again.
    #[arg(long = "gone", value_name = "ADDRESS", value_delimiter = ',')]
    gone: Vec<String>,
    /// Continue although this node knows that the cluster was recovered on another node. Confirms that the other node is lost,
    /// with everything written there.
    #[arg(long)]
    recovered_node_is_lost: bool,
    /// Print what would be done, and exit.
    #[arg(long)]
    dry_run: bool,
}

/// What is ordered.
fn recovery(kind: &str, lineage: u64, from: Source, other_is_lost: bool) -> Recovery {
    let id = etcd_operator_client::unique_id(kind);
    Recovery {
        format: FORMAT,
        id,
        lineage,
        from,
        other_is_lost,
        while_it_serves: false,
        restored: Vec::new(),
        boot_id: boot_id(),
        ordered_ms: crate::clock::now_ms(),
    }
}

#[derive(Args)]
pub(super) struct FromSurvivor {
    #[command(flatten)]
    here: Here,
    #[command(flatten)]
    rest: Rest,
    /// Report (`recover inspect -o json`) from another node that still has data; repeat for each. This node must have the most
    /// recent data.
    #[arg(long = "report", value_name = "FILE")]
    reports: Vec<PathBuf>,
    /// Continue although acknowledged writes may be missing from this node's data.
    #[arg(long)]
    may_lose_writes: bool,
}

#[derive(Args)]
pub(super) struct FromSnapshot {
    /// The backup (`.db.zst`) or plain snapshot (`.db`): a file, or an HTTPS URL that needs no credentials, such as a presigned
    /// URL.
    #[arg(value_name = "FILE|URL")]
    snapshot: Stored,
    /// CA certificates for the URL's server, in PEM format. Default: the public CAs.
    #[arg(long, value_name = "FILE")]
    url_ca: Option<PathBuf>,
    #[command(flatten)]
    here: Here,
    #[command(flatten)]
    rest: Rest,
}

#[derive(Args)]
pub(super) struct Retire {
    #[command(flatten)]
    here: Here,
    /// Print what would be done, and exit.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Args)]
pub(super) struct Resume {
    #[command(flatten)]
    here: Here,
}

#[derive(Args)]
pub(super) struct Status {
    #[command(flatten)]
    here: Here,
    #[command(flatten)]
    format: Format,
}

impl FromSurvivor {
    pub(super) async fn run(self) -> Result<(), String> {
        let report = self.here.inspect().await?;
        no_quorum(&report)?;
        let Some(own) = report.own() else {
            let why = report
                .data
                .iter()
                .find(|data| data.is_own)
                .map_or("there is no member data", |data| data.problem.as_str());
            let removed =
                if report.removed { "its member was removed from the cluster; " } else { "" };
            return Err(format!(
                "this node has no data to recover from: {removed}{why}. Recover from a backup with `recover from-snapshot`"
            ));
        };
        let others = read_reports(&self.reports)?;
        let all: Vec<Report> = others.iter().chain([&report]).cloned().collect();
        let verdict = compare(&all);
        if verdict.survivor.as_ref() != Some(&report.node) {
            return Err(format!("cannot recover from this node: {}", verdict.words()));
        }
        outln!("{}", verdict.words());
        if !verdict.complete && !self.may_lose_writes {
            return Err(
                "acknowledged writes may be missing on this node; pass the other nodes' reports with --report, or accept \
                 the loss with --may-lose-writes"
                    .into(),
            );
        }
        let paths = self.here.paths();
        rest_is_gone(&paths, &report, &self.rest).await?;
        let source = Source::Survivor {
            member: own.member_id.clone(),
            last_term: own.last_term,
            last_index: own.last_index,
        };
        let recovery = recovery(
            "recover",
            next_lineage(&report, &others),
            source,
            self.rest.recovered_node_is_lost,
        );
        let place = paths.member(&own.name);
        room(&paths, disk::size(&place).map_err(|error| format!("{}: {error}", place.display()))?)?;
        let steps = [
            format!(
                "stop etcd; copy the data of member {} to {}",
                own.member_id,
                paths.recovery().display()
            ),
            format!(
                "replay its log there, up to term {} and index {}",
                own.last_term, own.last_index
            ),
        ];
        begin(&paths, &recovery, &report, self.rest.dry_run, &steps, None).await
    }
}

impl FromSnapshot {
    pub(super) async fn run(self) -> Result<(), String> {
        let report = self.here.inspect().await?;
        no_quorum(&report)?;
        let paths = self.here.paths();
        rest_is_gone(&paths, &report, &self.rest).await?;
        if let Some(own) = report.own() {
            outln!(
                "Note: this node has intact member data up to term {} and index {}; `recover from-survivor` may lose less",
                own.last_term,
                own.last_index
            );
        }
        outln!("{}: {}", self.snapshot, self.age()?);
        room(&paths, self.snapshot.length()?)?;
        let lineage = next_lineage(&report, &[]);
        let recovery =
            recovery("recover", lineage, Source::Snapshot, self.rest.recovered_node_is_lost);
        let steps = [format!(
            "stop etcd; verify {} and unpack it into {}",
            self.snapshot,
            paths.recovery().display()
        )];
        begin(&paths, &recovery, &report, self.rest.dry_run, &steps, Some(&self)).await
    }

    /// What is lost with it.
    fn age(&self) -> Result<String, String> {
        let manifest = match &self.snapshot {
            Stored::File(file) => manifest_beside(file)?,
            Stored::Url(_) => None,
        };
        Ok(manifest.map_or_else(
            || "no manifest, so its age is unknown; all later writes will be lost".to_owned(),
            |known| {
                format!(
                    "taken at {} (revision {}); all later writes will be lost",
                    known.taken, known.revision
                )
            },
        ))
    }

    /// Whether what was read may take the place of the data: that is looked at again, as reading may have taken its time.
    async fn is_right(
        &self,
        paths: &Paths,
        snapshot: &Path,
        bytes: u64,
        report: &Report,
    ) -> Result<(), String> {
        room(paths, bytes / COPIES)?;
        starts_with(&report.etcd_version, snapshot)?;
        if is_datastores(&report.own_endpoint) {
            has_cluster(snapshot, &report.namespace, &report.cluster, None).map_err(|why| {
                format!("{why}. Restore a backup from before the pivot into a boot etcd (see {ALL_MACHINES_LOST})")
            })?;
        }
        others_are_silent(paths, report).await
    }

    /// Makes a plain snapshot of it.
    async fn read(&self, paths: &Paths, out: &Path) -> Result<Proven, String> {
        let room = Left(paths);
        match &self.snapshot {
            Stored::File(file) => make_plain(file, out, &room).await,
            Stored::Url(url) => {
                let read = |ca: &PathBuf| {
                    std::fs::read(ca).map_err(|error| format!("{}: {error}", ca.display()))
                };
                let ca = self.url_ca.as_ref().map(read).transpose()?;
                let stored = fetch(url, ca.as_deref(), None).await;
                let stored = stored.map_err(|error| {
                    format!("{error}; get a new presigned URL, or copy the backup to this node")
                })?;
                write_plain(stored, &self.snapshot.to_string(), None, out, &room).await
            }
        }
    }
}

impl Retire {
    pub(super) async fn run(self) -> Result<(), String> {
        let report = self.here.inspect().await?;
        no_quorum(&report)?;
        if report.is_retired {
            outln!("{} is already retired", report.node);
            return Ok(());
        }
        if report.removed {
            outln!(
                "the member on {} was removed from the cluster and cannot run again; there is nothing to retire",
                report.node
            );
            return Ok(());
        }
        let recovery = recovery("retire", report.lineage.max(1) + 1, Source::Retire, false);
        begin(&self.here.paths(), &recovery, &report, self.dry_run, &["stop etcd".to_owned()], None)
            .await
    }
}

impl Resume {
    pub(super) async fn run(self) -> Result<(), String> {
        let paths = self.here.paths();
        let state =
            state(&paths).ok_or_else(|| format!("{} cannot be read", paths.state().display()))?;
        match read::<Recovery>(&paths.recovery_order()) {
            Found::Whole(open) if !state.consumed.contains(&open.id) => {
                return stay(&paths, &open).await;
            }
            Found::Unusable(why) => {
                return Err(format!("{} {why}", paths.recovery_order().display()));
            }
            Found::Whole(_) | Found::Missing => {}
        }
        match &state.recovery {
            Some(done) if is_recorded(&state, done.lineage) == Some(false) => {
                until_served(&paths, done.lineage).await
            }
            Some(over) => Err(format!(
                "no recovery is in progress on this node. The last one: {}",
                words(over)
            )),
            None => Err("no recovery has been requested on this node".into()),
        }
    }
}

impl Status {
    pub(super) fn run(self) -> ExitCode {
        let paths = self.here.paths();
        let state = match read::<State>(&paths.state()) {
            Found::Whole(state) => state,
            Found::Missing => return fail(&format!("{} does not exist", paths.state().display())),
            Found::Unusable(why) => return fail(&format!("{} {why}", paths.state().display())),
        };
        match (self.format.output, &state.recovery) {
            (Output::Json, recovery) => {
                outln!(
                    "{}",
                    serde_json::json!({ "recovery": recovery, "phase": state.phase, "reason": state.reason })
                )
            }
            (Output::Table, None) => outln!("no recovery has been requested on this node"),
            (Output::Table, Some(recovery)) => {
                outln!("{}", words(recovery));
                if recovery.step == RecoveryStep::Done
                    && is_recorded(&state, recovery.lineage) == Some(false)
                {
                    outln!(
                        "etcd is not serving the recovered data yet; do not start any other node until it is"
                    );
                }
                outln!("keeper: {:?} {}: {}", state.phase, state.reason, state.message);
            }
        }
        if self.format.output == Output::Table {
            outln!(
                "certificates: {}",
                certificates::words(&certificates::look(&paths.pki(), crate::clock::now_ms()))
            );
        }
        ExitCode::SUCCESS
    }
}

fn no_quorum(report: &Report) -> Result<(), String> {
    if let Some(why) = missing_address(&report.own_endpoint) {
        return Err(why);
    }
    if report.quorum.is_some() {
        return Err(report.quorum_words());
    }
    // With these nobody can be asked, and no new life would be heard either.
    if let Some(complaint) = complaint(&report.certificates) {
        return Err(format!("cannot determine whether there is quorum: {complaint}"));
    }
    if report.own_endpoint.is_empty() || report.cluster_id.is_empty() {
        return Err(format!(
            "this node never had a member, so it knows neither the cluster nor its own URLs: {}. Run this on a node that \
             had a member. If none is left, restore a backup into a boot etcd and pivot (see {ALL_MACHINES_LOST})",
            report.message
        ));
    }
    Ok(())
}

/// Higher than any that this node, or the others that are compared, know of. Those that were retired for this very recovery have heard of it already.
fn next_lineage(own: &Report, others: &[Report]) -> u64 {
    let others = others
        .iter()
        .map(|other| if other.is_retired { other.lineage } else { other.known_lineage });
    others.chain([own.known_lineage, own.lineage]).max().unwrap_or(0).max(1) + 1
}

/// All others of the cluster are named, and none of them runs an etcd.
async fn rest_is_gone(paths: &Paths, report: &Report, rest: &Rest) -> Result<(), String> {
    others_are_silent(paths, report).await?;
    let voters = report.own().and_then(|own| own.voters.iter().map(Vec::len).max()).unwrap_or(0);
    are_named(report, &rest.gone, voters)
}

/// No other node that had a member runs an etcd.
async fn others_are_silent(paths: &Paths, report: &Report) -> Result<(), String> {
    match running_elsewhere(paths, report).await?.first() {
        None => Ok(()),
        Some((endpoint, cluster)) if *cluster == report.cluster_id => Err(format!(
            "a member of this cluster is running at {endpoint}; run `recover retire` on that node, or power it off"
        )),
        Some((endpoint, cluster)) => Err(format!(
            "{endpoint} belongs to another cluster ({cluster}). If this cluster was already recovered there, run only \
             `recover retire` on this node"
        )),
    }
}

/// Two nodes may be recovered at the same time, neither of which hears the other before it serves.
async fn serves_alone(paths: &Paths, report: &Report) -> Result<(), String> {
    let own = state(paths).and_then(|state| state.identity).map(|own| own.cluster_id);
    match running_elsewhere(paths, report)
        .await?
        .into_iter()
        .find(|(_, cluster)| Some(cluster) != own.as_ref())
    {
        None => Ok(()),
        Some((endpoint, cluster)) => Err(format!(
            "an etcd of another cluster ({cluster}) is running at {endpoint}, and API servers that list both nodes use \
             both. Power off one of the two immediately, and reinstall it before it returns"
        )),
    }
}

/// The etcds on the other nodes that had a member, and of which clusters they are.
async fn running_elsewhere(
    paths: &Paths,
    report: &Report,
) -> Result<Vec<(String, String)>, String> {
    let tls =
        Tls::read(&paths.pki()).map_err(|error| format!("{}: {error}", paths.pki().display()))?;
    let mut running = Vec::new();
    for endpoint in report.endpoints.iter().filter(|endpoint| **endpoint != report.own_endpoint) {
        let client = EtcdClient::new(endpoint, &tls).await.map_err(|error| error.to_string())?;
        if let Ok(status) = client.status(ASK).await {
            running.push((endpoint.clone(), status.cluster_id.to_string()));
        }
    }
    Ok(running)
}

/// Whether a human has said of each other member that it is gone.
fn are_named(report: &Report, gone: &[String], voters: usize) -> Result<(), String> {
    // However it is written: an address, with a port, a URL.
    let ip = |text: &str| {
        let plain = text.trim_start_matches("https://");
        strict_address(&format!("https://{plain}"))
            .map_or_else(|| plain.to_owned(), |address| address.ip().to_string())
    };
    // What else was on this very node, as the boot etcd of the pivot, has just not answered. With its port it counts as one that is gone.
    let own = ip(&report.own_endpoint);
    let port = |url: &str| {
        strict_address(&format!("https://{}", url.trim_start_matches("https://")))
            .map(|address| address.port())
    };
    let is_beside = |gone: &str| {
        ip(gone) == own && port(gone).is_some() && port(gone) != port(&report.own_endpoint)
    };
    let of = |gone: &String| {
        if is_beside(gone) { gone.trim_start_matches("https://").to_owned() } else { ip(gone) }
    };
    let mut named: Vec<String> = gone.iter().map(of).filter(|gone| *gone != own).collect();
    named.sort();
    named.dedup();
    let unnamed: Vec<&str> = report
        .endpoints
        .iter()
        .filter(|endpoint| ip(endpoint) != own && !named.contains(&ip(endpoint)))
        .map(String::as_str)
        .collect();
    if !unnamed.is_empty() {
        return Err(format!(
            "the members at {} are not accounted for; power them off or run `recover retire` there, and list each with --gone",
            unnamed.join(", ")
        ));
    }
    if voters > named.len() + 1 {
        return Err(format!(
            "this node's log has {voters} voting members, but only {} others are listed. List each with --gone, including \
             those this node does not know; list a boot etcd that ran on this node with its port",
            named.len()
        ));
    }
    Ok(())
}

fn room(paths: &Paths, database: u64) -> Result<(), String> {
    let stat = rustix::fs::statvfs(&paths.data)
        .map_err(|error| format!("{}: {error}", paths.data.display()))?;
    let (free, needed) =
        (stat.f_bavail.saturating_mul(stat.f_frsize), database.saturating_mul(COPIES));
    if free < needed {
        return Err(format!(
            "{}: {} MiB are free, but the recovery needs {} MiB; old data in the archive there may be safe to delete",
            paths.data.display(),
            free >> 20,
            needed >> 20
        ));
    }
    Ok(())
}

/// Writes the order and stays until it is done.
async fn begin(
    paths: &Paths,
    recovery: &Recovery,
    report: &Report,
    dry_run: bool,
    first: &[String],
    from: Option<&FromSnapshot>,
) -> Result<(), String> {
    let mut steps = first.to_vec();
    if recovery.from == Source::Retire {
        steps.push("wait for a member of the recovered cluster; the data on this node is kept and never started again".into());
    } else {
        steps.push(
            "create a new single-member cluster from it: new cluster ID, revision raised by at least 1,000,000,000, earlier \
             revisions compacted"
                .into(),
        );
        steps.push(format!("move the old data to {}", paths.archive().display()));
        steps.push(format!(
            "start etcd at {}, in lineage {}",
            report.own_endpoint, recovery.lineage
        ));
    }
    outln!("The keeper on {} {}:", report.node, if dry_run { "would (dry run)" } else { "will" });
    for (n, step) in steps.iter().enumerate() {
        outln!("  {}. {step}", n + 1);
    }
    if dry_run {
        return Ok(());
    }
    if let Found::Whole(open) = read::<Recovery>(&paths.recovery_order())
        && let Some(state) = state(paths)
        && !state.consumed.contains(&open.id)
    {
        return Err(format!(
            "a recovery is already in progress on this node ({}); see `recover status`",
            open.id
        ));
    }
    // The keeper would find out only after it has made the new data.
    if recovery.from != Source::Retire
        && let Some(order) = state(paths).and_then(|state| state.last_order)
    {
        disk::fits_archive(paths, &order.member_name, ARCHIVE_LIMIT)
            .map_err(|error| error.to_string())?;
    }
    if let Some(from) = from {
        let place = paths.snapshot_to_recover(&recovery.id);
        let dir = paths.recovery();
        std::fs::create_dir_all(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
        // Left by one that was interrupted: there is one at a time.
        for left in
            std::fs::read_dir(&dir).into_iter().flatten().flatten().map(|entry| entry.path())
        {
            if left.extension().is_some_and(|extension| extension == "part") {
                let _ = std::fs::remove_file(left);
            }
        }
        outln!("reading {} ...", from.snapshot);
        let proven = from.read(paths, &place).await?;
        outln!("verified a snapshot of {} bytes", proven.db_bytes);
        if let Err(why) = from.is_right(paths, &place, proven.db_bytes, report).await {
            let _ = std::fs::remove_file(&place);
            return Err(why);
        }
    }
    // Reading a backup may have taken longer than the keeper takes an order for one of today.
    let recovery = &Recovery { ordered_ms: crate::clock::now_ms(), ..recovery.clone() };
    write(&paths.recovery_order(), recovery)
        .map_err(|error| format!("{}: {error}", paths.recovery_order().display()))?;
    outln!(
        "requested as {}. The keeper starts after 10s without quorum and continues without this command; `recover resume` \
         follows it again",
        recovery.id
    );
    stay(paths, recovery).await?;
    if recovery.from == Source::Retire { Ok(()) } else { serves_alone(paths, report).await }
}

/// Stays with a recovery until it is done, and says what comes next.
async fn stay(paths: &Paths, recovery: &Recovery) -> Result<(), String> {
    let done = follow(paths, recovery).await?;
    // It is done with: nothing reads it again.
    let _ = std::fs::remove_file(paths.recovery_order());
    outln!("{}", words(&done));
    match (done.step, &recovery.from) {
        (RecoveryStep::Failed, _) => {
            Err("nothing was changed; the old data is still in place".into())
        }
        (_, Source::Retire) => Ok(()),
        _ => until_served(paths, recovery.lineage).await,
    }
}

/// Prints how far it is, until it is done or failed.
async fn follow(paths: &Paths, recovery: &Recovery) -> Result<RecoveryState, String> {
    let began = Instant::now();
    let mut said = String::new();
    loop {
        let seen =
            state(paths).and_then(|state| state.recovery).filter(|seen| seen.id == recovery.id);
        match seen {
            Some(seen) if matches!(seen.step, RecoveryStep::Done | RecoveryStep::Failed) => {
                return Ok(seen);
            }
            Some(seen) if seen.message != said => {
                outln!("  {}s: {}", began.elapsed().as_secs(), seen.message);
                said = seen.message;
            }
            Some(_) => {}
            None if began.elapsed() > SEEN_WITHIN => return Err(withdraw(paths, recovery).await),
            None => {}
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Stays until the new cluster serves and says which one it follows: an old member that comes up before that finds nothing that keeps it from serving.
async fn until_served(paths: &Paths, lineage: u64) -> Result<(), String> {
    outln!(
        "etcd is starting on the new data; keep the other nodes off until it has recorded the recovery ..."
    );
    let began = Instant::now();
    while state(paths).and_then(|state| is_recorded(&state, lineage)) != Some(true) {
        if began.elapsed() > RECORDED_WITHIN {
            return Err(format!(
                "the new data is in place, but etcd is not serving after {} min. Check its log (crictl logs), and do not \
                 start any other node until `recover status` shows that it is serving",
                RECORDED_WITHIN.as_secs() / 60
            ));
        }
        tokio::time::sleep(POLL).await;
    }
    outln!("etcd is serving after {}s", began.elapsed().as_secs());
    outln!(
        "Next:\n  1. Restart the API server on this node, then the others: their caches hold data from before the \
         recovery.\n  2. Start the other nodes. The controller adds new members on them, up to the size of the EtcdCluster."
    );
    Ok(())
}

/// Whether the recovered cluster holds the record that ends the lives before it; `None` = that life did not begin here.
fn is_recorded(state: &State, lineage: u64) -> Option<bool> {
    state.began.as_ref().filter(|began| began.lineage == lineage).map(|began| began.is_recorded)
}

/// An order that nobody has seen must not be carried out on another day.
async fn withdraw(paths: &Paths, recovery: &Recovery) -> String {
    let removed = std::fs::remove_file(paths.recovery_order());
    let _ = std::fs::remove_file(paths.snapshot_to_recover(&recovery.id));
    tokio::time::sleep(POLL * 10).await;
    if state(paths).and_then(|state| state.recovery).is_some_and(|seen| seen.id == recovery.id) {
        return "the keeper has just started the recovery; see `recover status`".into();
    }
    let left = removed.err().map(|error| {
        format!(" (removing it failed: {error}; remove {})", paths.recovery_order().display())
    });
    format!(
        "the keeper on this node did not pick up the request within {}s, so it was withdrawn{}. Check that this cluster's \
         etcd pod is running (crictl ps), and start the kubelet if it is not. A node whose member was removed has no such \
         pod; use another node. A keeper also cannot recover if its disk is not mounted or its version is too old",
        SEEN_WITHIN.as_secs(),
        left.unwrap_or_default()
    )
}

fn state(paths: &Paths) -> Option<State> {
    match read::<State>(&paths.state()) {
        Found::Whole(state) => Some(state),
        Found::Missing | Found::Unusable(_) => None,
    }
}

fn words(recovery: &RecoveryState) -> String {
    let step = match recovery.step {
        RecoveryStep::Waiting => {
            "waiting until there has been no quorum for 10s, or three election timeouts"
        }
        RecoveryStep::Building => "building the new data; the old data is still in place",
        RecoveryStep::Switching => "replacing the old data with the new",
        RecoveryStep::Done => "done",
        RecoveryStep::Failed => "failed",
    };
    let message =
        if recovery.message.is_empty() { String::new() } else { format!(": {}", recovery.message) };
    format!("{}, lineage {}: {step}{message}", recovery.id, recovery.lineage)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(endpoints: &[&str]) -> Report {
        let endpoints = endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect();
        Report { own_endpoint: "https://10.0.0.1:2379".into(), endpoints, ..Report::default() }
    }

    #[test]
    fn nothing_is_begun_nor_retired_where_the_machine_only_lacks_its_members_address() {
        let at = |ip: &str| Report {
            own_endpoint: format!("https://{ip}:2379"),
            cluster_id: "1".into(),
            ..Report::default()
        };
        assert_eq!(no_quorum(&at("127.0.0.1")), Ok(()));
        let why = no_quorum(&at("192.0.2.1")).unwrap_err();
        assert!(
            why.contains("does not have the address 192.0.2.1")
                && why.contains("addresses-changed.md"),
            "{why}"
        );
    }

    #[test]
    fn each_other_member_has_to_be_named_however_it_is_written() {
        let all = report(&[
            "https://10.0.0.1:2379",
            "https://10.0.0.1:12379",
            "https://10.0.0.2:2379",
            "https://10.0.0.3:2379",
        ]);
        let named = |gone: &[&str], voters| {
            are_named(&all, &gone.iter().map(|gone| (*gone).to_owned()).collect::<Vec<_>>(), voters)
        };
        assert_eq!(named(&["10.0.0.2", "https://10.0.0.3:2379"], 3), Ok(()));
        assert_eq!(named(&["10.0.0.2:2379", "10.0.0.3"], 0), Ok(()));
        let why = named(&["10.0.0.3"], 3).unwrap_err();
        assert!(
            why.contains("10.0.0.2:2379") && !why.contains("10.0.0.3") && !why.contains("12379"),
            "{why}"
        );
        // The same one twice, or this node, is nobody else.
        let why =
            named(&["10.0.0.2", "10.0.0.3", "https://10.0.0.3:2379", "10.0.0.1"], 4).unwrap_err();
        assert!(why.contains("4 voting members, but only 2 others"), "{why}");
        // Of one that this node has never heard of only its address is known.
        assert_eq!(named(&["10.0.0.2", "10.0.0.3", "10.0.0.4"], 4), Ok(()));
    }

    #[test]
    fn a_url_is_shown_without_what_opens_the_door_and_only_https_is_read() {
        let url =
            Stored::from_str("https://store.example/b/x.db.zst?X-Amz-Signature=secret").unwrap();
        assert_eq!(url.to_string(), "https://store.example/b/x.db.zst");
        assert!(matches!(Stored::from_str("backups/x.db.zst"), Ok(Stored::File(_))));
        for bad in ["http://store.example/x.db.zst", "s3://bucket/x.db.zst"] {
            let Err(why) = Stored::from_str(bad) else { panic!("{bad}") };
            assert!(why.contains("presigned https URL"), "{why}");
        }
    }

    #[test]
    fn a_new_life_is_above_all_that_anybody_has_heard_of_but_for_what_was_retired_for_it() {
        let of = |lineage, known_lineage, is_retired| Report {
            lineage,
            known_lineage,
            is_retired,
            ..Report::default()
        };
        assert_eq!(next_lineage(&of(1, 1, false), &[]), 2);
        assert_eq!(next_lineage(&of(0, 0, false), &[]), 2);
        assert_eq!(next_lineage(&of(1, 1, false), &[of(1, 2, true)]), 2);
        assert_eq!(next_lineage(&of(1, 1, false), &[of(1, 2, false)]), 3);
        assert_eq!(next_lineage(&of(1, 2, true), &[]), 3);
    }
}
