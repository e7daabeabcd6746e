//! `etcd-operator snapshot`: saves, lists, verifies and restores backups without the Kubernetes API.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use etcd_operator_backup::{
    Backup, DiskRoom, Expected, LARGEST_SNAPSHOT, Listed, Manifest, Order, Progress, Proven,
    Reason, Room as _, Store, counted, manifest_beside, prove_up_to, take, timestamp, unpack,
    write_plain,
};
use etcd_operator_client::process::told_to_stop;
use etcd_operator_etcd::client::{EtcdClient, Tls};
use serde_json::{Value, json};
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::{block_on, fail};
use crate::clock;
use crate::output::{Format, Output, TransferBar, errln, outln, size, table};

/// Effectively no limit; the user can interrupt it.
const SAVE_WITHIN: Duration = Duration::from_secs(86_400);
/// What `get` leaves free: room for the next log segment of an etcd on the same disk.
const LEFT_FREE: u64 = 128 << 20;
/// How often the progress is shown.
const SHOW_EVERY: Duration = Duration::from_millis(500);

/// `etcd-operator snapshot …`.
#[derive(Args)]
pub struct SnapshotArgs {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand)]
enum What {
    /// Save a backup of the member at an endpoint, and verify it.
    Save(Save),
    /// List the backups in a directory, oldest first.
    List(List),
    /// Verify the integrity of backups or snapshots. Exits with 1 if any is damaged.
    Verify(Verify),
    /// Extract a backup to a plain snapshot, as `etcdutl snapshot restore` expects it.
    Get(Get),
    /// Restore a backup into a new data directory, for an etcd that you run yourself.
    ///
    /// To restore a cluster that the operator manages, use `kubectl etcd restore`, or `recover from-snapshot` if the Kubernetes
    /// API is down.
    Restore(Restore),
}

#[derive(Args)]
struct Save {
    /// An existing directory to write to.
    dir: PathBuf,
    /// Client URLs of members (comma-separated or repeated). The first that is healthy is used, so name followers first.
    #[arg(
        long,
        visible_alias = "endpoints",
        env = "ETCDCTL_ENDPOINTS",
        required = true,
        value_delimiter = ',',
        value_name = "URL"
    )]
    endpoint: Vec<String>,
    /// CA certificate of etcd, in PEM format.
    #[arg(long, env = "ETCDCTL_CACERT", value_name = "FILE")]
    cacert: PathBuf,
    /// Client certificate, in PEM format.
    #[arg(long, env = "ETCDCTL_CERT", value_name = "FILE")]
    cert: PathBuf,
    /// Client key, in PEM format.
    #[arg(long, env = "ETCDCTL_KEY", value_name = "FILE")]
    key: PathBuf,
    #[command(flatten)]
    format: Format,
}

#[derive(Args)]
struct List {
    /// The directory to list.
    dir: PathBuf,
    #[command(flatten)]
    format: Format,
}

#[derive(Args)]
struct Verify {
    /// Backups (`.db.zst`), snapshots (plain or gzipped), or directories of backups.
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    format: Format,
}

#[derive(Args)]
struct Get {
    /// The backup (`.db.zst`), or a gzipped snapshot.
    backup: PathBuf,
    /// The file to create. It must not exist.
    #[arg(value_name = "FILE")]
    out: PathBuf,
}

#[derive(Args)]
struct Restore {
    /// The backup (`.db.zst`), or a snapshot (plain or gzipped).
    backup: PathBuf,
    /// The data directory to create. It must not exist, and its disk needs twice the size of the database.
    data_dir: PathBuf,
    /// The etcdutl binary, of the same version as the etcd that will run.
    #[arg(long, default_value = "etcdutl", value_name = "PROGRAM")]
    etcdutl: PathBuf,
    /// Flags for etcdutl, such as --name, --initial-cluster, --initial-advertise-peer-urls and --bump-revision.
    #[arg(last = true, value_name = "ETCDUTL_FLAG")]
    flags: Vec<OsString>,
}

/// Runs the command and returns its exit code.
#[must_use]
pub fn main(args: SnapshotArgs) -> ExitCode {
    // The files hold Secrets, so only their owner may read them.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    let mut all_whole = true;
    let work = async {
        match args.what {
            What::Save(save) => self::save(&save).await,
            What::List(list) => self::list(&list).await,
            What::Verify(verify) => self::verify(&verify).await.map(|whole| all_whole = whole),
            What::Get(get) => self::get(&get).await,
            What::Restore(restore) => tokio::select! {
                restored = self::restore(&restore) => restored,
                () = told_to_stop() => Err("interrupted; nothing was created".into()),
                () = hung_up() => Err("the terminal was closed; nothing was created".into()),
            },
        }
    };
    let code = block_on(work);
    if code == ExitCode::SUCCESS && !all_whole { fail("verification failed") } else { code }
}

async fn save(args: &Save) -> Result<(), String> {
    let read =
        |path: &Path| std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()));
    let tls = Tls { ca: read(&args.cacert)?, cert: read(&args.cert)?, key: read(&args.key)? };
    let place = Store::directory(&args.dir).map_err(|error| error.to_string())?;
    let order = Order {
        backup: String::new(),
        id: etcd_operator_client::unique_id("manual"),
        cluster: String::new(),
        cluster_uid: String::new(),
        cluster_id: None,
        lineage: 0,
        limit: SAVE_WITHIN,
        operator_version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let room = DiskRoom::of(args.dir.clone(), 1);
    let mut failures = Vec::new();
    for url in args.endpoint.iter().filter_map(|endpoint| endpoint_url(endpoint)) {
        let taken = with_bar("read from etcd", async |progress| {
            let client = EtcdClient::new(&url, &tls).await?;
            take(&client, &place, &room, &order, timestamp(clock::now_ms()), progress).await
        });
        match taken.await {
            Ok(backup) => {
                failures.iter().for_each(|failure| errln!("skipped {failure}"));
                print(args.format, &[row(&args.dir, &backup)]);
                return Ok(());
            }
            Err(error)
                if matches!(error.reason(), Reason::SourceUnavailable | Reason::SourceCorrupt) =>
            {
                failures.push(format!("{url}: {error}"));
            }
            Err(error) => return Err(error.to_string()),
        }
    }
    Err(if failures.is_empty() { "--endpoint names no member".into() } else { failures.join("\n") })
}

/// Like etcdctl, this takes `host:port` without a scheme, and ignores empty entries.
fn endpoint_url(endpoint: &str) -> Option<String> {
    let endpoint =
        Some(endpoint.trim().trim_end_matches('/')).filter(|endpoint| !endpoint.is_empty())?;
    Some(if endpoint.contains("://") { endpoint.to_owned() } else { format!("https://{endpoint}") })
}

async fn list(args: &List) -> Result<(), String> {
    let listed = listed(&args.dir).await?;
    let rows: Vec<Row> = listed.backups.iter().map(|backup| row(&args.dir, backup)).collect();
    print(args.format, &rows);
    for (name, error) in &listed.damaged {
        errln!("{}: {error}", args.dir.join(name.data()).display());
    }
    for name in &listed.unfinished {
        errln!(
            "{}: no manifest; the backup is incomplete or in progress",
            args.dir.join(name.data()).display()
        );
    }
    Ok(())
}

async fn listed(dir: &Path) -> Result<Listed, String> {
    Store::directory(dir)
        .map_err(|error| error.to_string())?
        .list()
        .await
        .map_err(|error| error.to_string())
}

async fn verify(args: &Verify) -> Result<bool, String> {
    let mut files = Vec::new();
    let mut whole = true;
    for path in &args.paths {
        if path.is_dir() {
            let listed = listed(path).await?;
            if listed.backups.is_empty() {
                errln!("{}: no backups found", path.display());
                whole = false;
            }
            files.extend(listed.backups.iter().map(|backup| path.join(backup.name.data())));
            for (_, error) in listed.damaged {
                errln!("{error}");
                whole = false;
            }
        } else {
            files.push(path.clone());
        }
    }
    let mut rows = Vec::new();
    for file in files {
        match verified(&file).await {
            Ok((proven, manifest)) => rows.push(row_of(&file, &proven, manifest.as_ref())),
            Err(why) => {
                errln!("{}: {why}", file.display());
                whole = false;
            }
        }
    }
    print(args.format, &rows);
    Ok(whole)
}

/// A file that is read, and its size.
async fn open(file: &Path) -> Result<(tokio::fs::File, u64), String> {
    let cannot = |error: std::io::Error| format!("{}: {error}", file.display());
    let stored = tokio::fs::File::open(file).await.map_err(cannot)?;
    let size = stored.metadata().await.map_err(cannot)?.len();
    Ok((stored, size))
}

/// Reads a file to its end, and compares it with the manifest beside it if there is one.
async fn verified(file: &Path) -> Result<(Proven, Option<Manifest>), String> {
    let (stored, size) = open(file).await?;
    let manifest = manifest_beside(file)?;
    let limit = manifest.as_ref().map_or(LARGEST_SNAPSHOT, |manifest| manifest.db_bytes);
    let proven = with_bar("read", async |progress| {
        prove_up_to(limit, counted(stored, size, progress), &mut tokio::io::sink())
            .await
            .map_err(|error| error.to_string())
    });
    let proven = proven.await?;
    if let Some(manifest) = &manifest
        && (&manifest.sha256, manifest.bytes, &manifest.db_sha256)
            != (&proven.sha256, proven.bytes, &proven.db_sha256)
    {
        return Err("the snapshot is intact but does not match its manifest".into());
    }
    Ok((proven, manifest))
}

/// The directory that holds a file.
fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| *dir != Path::new("")).unwrap_or(Path::new("."))
}

async fn get(args: &Get) -> Result<(), String> {
    let room = DiskRoom { dir: parent(&args.out).to_owned(), percent: 0, bytes: LEFT_FREE };
    let (stored, length) = open(&args.backup).await?;
    let (name, expected) =
        (args.backup.display().to_string(), manifest_beside(&args.backup)?.map(Expected::from));
    let proven = with_bar("read", async |progress| {
        write_plain(counted(stored, length, progress), &name, expected, &args.out, &room).await
    });
    let proven = proven.await?;
    outln!(
        "{}: {} bytes, SHA-256 of the database {}",
        args.out.display(),
        proven.db_bytes,
        proven.db_sha256
    );
    Ok(())
}

/// The terminal is gone, and whoever started this did not say that it is to go on (nohup).
async fn hung_up() {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    match signal(SignalKind::hangup()) {
        Ok(mut hangup) if ignored.is_some_and(|signals| signals & 1 == 0) => {
            _ = hangup.recv().await
        }
        _ => std::future::pending().await,
    }
}

async fn restore(args: &Restore) -> Result<(), String> {
    let shown = args.data_dir.display();
    if args.data_dir.exists() {
        return Err(format!("{shown} already exists; specify a new directory"));
    }
    let dir = parent(&args.data_dir);
    // Beside it, on the same disk; it goes whatever comes of this.
    let work = tempfile::Builder::new()
        .prefix(".restore-")
        .tempdir_in(dir)
        .map_err(|error| format!("{}: {error}", dir.display()))?;
    let (plain, made) = (work.path().join("snapshot.db"), work.path().join("data"));
    let room = DiskRoom::of(dir.to_owned(), 1);
    let mut file = tokio::fs::File::create_new(&plain)
        .await
        .map_err(|error| format!("{}: {error}", plain.display()))?;
    let (stored, length) = open(&args.backup).await?;
    let (name, expected) =
        (args.backup.display().to_string(), manifest_beside(&args.backup)?.map(Expected::from));
    let proven = with_bar("read", async |progress| {
        unpack(counted(stored, length, progress), &name, expected, &mut file, &room).await
    });
    let proven = proven.await?;
    // etcdutl makes a second one.
    room.check(proven.db_bytes)?;
    let mut etcdutl = tokio::process::Command::new(&args.etcdutl);
    // What is in it was proven right now.
    etcdutl
        .args(["snapshot", "restore", "--skip-hash-check"])
        .arg(&plain)
        .arg("--data-dir")
        .arg(&made)
        .args(&args.flags);
    let ended = etcdutl.kill_on_drop(true).output().await;
    let ended = ended.map_err(|error| {
        format!("{}: {error}; specify its path with --etcdutl", args.etcdutl.display())
    })?;
    if !ended.status.success() {
        return Err(format!(
            "etcdutl snapshot restore: {}: {}",
            ended.status,
            String::from_utf8_lossy(&ended.stderr).trim_end()
        ));
    }
    std::fs::rename(&made, &args.data_dir).map_err(|error| format!("{shown}: {error}"))?;
    outln!(
        "{shown}: restored {} into a new cluster; SHA-256 of the database {}",
        size(proven.db_bytes),
        proven.db_sha256
    );
    Ok(())
}

/// One line of a table.
struct Row {
    file: String,
    proven: Proven,
    manifest: Option<Manifest>,
}

fn row(dir: &Path, backup: &Backup) -> Row {
    let manifest = &backup.manifest;
    let proven = Proven {
        bytes: manifest.bytes,
        sha256: manifest.sha256.clone(),
        db_bytes: manifest.db_bytes,
        db_sha256: manifest.db_sha256.clone(),
    };
    row_of(&dir.join(backup.name.data()), &proven, Some(manifest))
}

fn row_of(file: &Path, proven: &Proven, manifest: Option<&Manifest>) -> Row {
    Row { file: file.display().to_string(), proven: proven.clone(), manifest: manifest.cloned() }
}

fn print(format: Format, rows: &[Row]) {
    match format.output {
        Output::Json => {
            let json = |row: &Row| -> Value {
                json!({
                    "file": row.file, "bytes": row.proven.bytes, "sha256": row.proven.sha256,
                    "dbBytes": row.proven.db_bytes, "dbSha256": row.proven.db_sha256, "manifest": row.manifest,
                })
            };
            outln!("{}", Value::Array(rows.iter().map(json).collect()));
        }
        Output::Table => {
            let mut cells = vec![
                ["TAKEN", "REVISION", "ETCD", "CLUSTER ID", "SIZE", "DATABASE", "FILE"]
                    .map(str::to_owned),
            ];
            cells.extend(rows.iter().map(|row| {
                let of = |field: fn(&Manifest) -> String| {
                    row.manifest.as_ref().map_or_else(|| "?".to_owned(), field)
                };
                [
                    of(|m| m.taken.to_string()),
                    of(|m| m.revision.to_string()),
                    of(|m| m.etcd_version.clone()),
                    of(|m| m.cluster_id.clone()),
                    size(row.proven.bytes),
                    size(row.proven.db_bytes),
                    row.file.clone(),
                ]
            }));
            print!("{}", table(&cells));
        }
    }
}

/// Shows the progress of `work` while it runs. `verb` names its first pass over the data; a second pass verifies it.
async fn with_bar<T>(verb: &'static str, work: impl AsyncFnOnce(&Progress) -> T) -> T {
    let progress = Arc::new(Progress::default());
    let bar = tokio::spawn(show(verb, Arc::clone(&progress)));
    let done = work(&progress).await;
    bar.abort();
    // The bar must be cleared before anything else is printed.
    let _ = bar.await;
    done
}

async fn show(verb: &'static str, progress: Arc<Progress>) {
    let mut bar = TransferBar::new();
    loop {
        tokio::time::sleep(SHOW_EVERY).await;
        let (round, done, total) = progress.now();
        if total > 0 {
            bar.update(if round == 1 { verb } else { "verified" }, done, total);
        }
    }
}
