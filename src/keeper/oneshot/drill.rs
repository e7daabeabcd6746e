//! A restore drill: whether the etcd of this image comes up with what a backup holds. In a pod of its own beside the member's, with nothing of the member's but its
//! certificates; what is made of the backup is thrown away.

use std::fs;
use std::io;
use std::net::{IpAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use etcd_operator_etcd::client::{EtcdClient, Tls};
use etcd_operator_etcd::db::{Db, Keys};
use etcd_operator_node::contract::{Drilled, Paths, Restored};
use etcd_operator_node::files;

use crate::child::{Event, Events};
use crate::clock::now;
use crate::ready;
use crate::rebuild::{Cut, at, said, spawn, until_end, until_ready, with_tls};

/// For one answer of the etcd that was restored.
const ASK: Duration = Duration::from_secs(30);
/// More than any database has: it only reads.
const QUOTA: u64 = 16 << 30;
/// Between two looks whether it is told to end.
const LONG: Duration = Duration::from_secs(3600);

/// What it is told on its command line.
#[derive(Clone, Debug)]
pub struct DrillArgs {
    /// `/var/lib/etcd-operator/<namespace>/<cluster>`.
    pub dir: PathBuf,
    /// etcd's binary in the image.
    pub etcd: PathBuf,
    /// Which drill.
    pub id: String,
    /// An address of this node that the server's certificate names.
    pub ip: IpAddr,
}

/// Restores the snapshot, writes down what came of it, and waits to be ended.
pub async fn drill(args: DrillArgs, mut events: Events) -> ExitCode {
    let paths = Paths { dir: args.dir.clone(), data: PathBuf::new() };
    let data = paths.drill().join("data");
    let is_over = fs::read(paths.drilled()).is_ok_and(|text| {
        serde_json::from_slice::<Drilled>(&text).is_ok_and(|drilled| drilled.id == args.id)
    });
    if is_over {
        return wait(&mut events).await;
    }
    // Once: it would begin anew after each power cut, beside etcd, or for ever where there is too little memory.
    let outcome = match fs::File::create_new(paths.drill().join(format!("{}.begun", args.id))) {
        Ok(_) => restored(&mut events, &args, &paths, &data).await,
        Err(_) => {
            Err(Cut::Failed("the test pod was terminated before it finished: the node restarted or ran out of memory".into()))
        }
    };
    // It takes the room of etcd's own.
    let _ = fs::remove_dir_all(&data);
    let outcome = match outcome {
        Ok(restored) => Ok(restored),
        Err(Cut::Failed(why)) => Err(why),
        Err(Cut::Terminated) => return ExitCode::SUCCESS,
    };
    tracing::info!(id = args.id, ?outcome, "restore test finished");
    if let Err(error) = files::write(&paths.drilled(), &Drilled { id: args.id, outcome }) {
        tracing::error!(%error, "cannot write the result of the restore test");
        return ExitCode::FAILURE;
    }
    wait(&mut events).await
}

/// The agent takes the pod away.
async fn wait(events: &mut Events) -> ExitCode {
    while events.next(now() + LONG).await != Event::Terminate {}
    ExitCode::SUCCESS
}

async fn restored(
    events: &mut Events,
    args: &DrillArgs,
    paths: &Paths,
    data: &Path,
) -> Result<Restored, Cut> {
    match fs::remove_dir_all(data) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(at(data)(error).into()),
        _ => {}
    }
    let snapshot = paths.drill_snapshot(&args.id);
    // Read without etcd: what it serves is compared with that.
    let wanted = Db::open(&snapshot)
        .and_then(|db| db.keys())
        .map_err(|error| format!("the database {error}"))?;
    let [peer, client, metrics] =
        ports(args.ip).map_err(|error| format!("no port on {} is free: {error}", args.ip))?;
    let peer = format!("https://{}", std::net::SocketAddr::new(args.ip, peer));
    let client = format!("https://{}", std::net::SocketAddr::new(args.ip, client));

    let log = paths.drill().join("etcdutl.log");
    let child = spawn(
        &args.etcd.with_file_name("etcdutl"),
        &[
            "snapshot".to_owned(),
            "restore".to_owned(),
            snapshot.display().to_string(),
            "--name=drill".to_owned(),
            format!("--initial-cluster=drill={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster-token={}", args.id),
            format!("--data-dir={}", data.display()),
        ],
        &log,
    )?;
    let ended = until_end(events, &child).await?;
    if !ended.is_success() {
        return Err(Cut::Failed(format!("etcdutl snapshot restore: {ended}{}", said(&log))));
    }

    let log = paths.drill().join("etcd.log");
    let mut flags = vec![
        "--name=drill".to_owned(),
        format!("--data-dir={}", data.display()),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"),
        format!("--initial-cluster=drill={peer}"),
        format!("--quota-backend-bytes={QUOTA}"),
        "--logger=zap".to_owned(),
        "--log-outputs=stderr".to_owned(),
    ];
    flags.extend(with_tls(&paths.pki()));
    let child = spawn(&args.etcd, &flags, &log)?;
    until_ready(events, &child, (ready::READY, metrics), &log).await?;
    let served = served(&client, &paths.pki()).await;
    child.terminate();
    until_end(events, &child).await?;
    let served = served?;
    if served.revision < wanted.revision || served.keys != wanted.keys {
        return Err(Cut::Failed(format!(
            "etcd serves {} keys at revision {}, but the database has {} at {}",
            served.keys, served.revision, wanted.keys, wanted.revision
        )));
    }
    if served.content != wanted.content {
        return Err(Cut::Failed(format!(
            "etcd serves the {} keys of the database, but with different values",
            served.keys
        )));
    }
    Ok(Restored { revision: served.revision, keys: served.keys })
}

async fn served(url: &str, pki: &Path) -> Result<Keys, String> {
    let tls =
        Tls::read(pki).map_err(|error| format!("cannot read the client certificate: {error}"))?;
    let client = EtcdClient::new(url, &tls).await.map_err(|error| error.to_string())?;
    let revision = client.status(ASK).await.map_err(|error| error.to_string())?.revision;
    client.keys(revision, ASK).await.map_err(|error| error.to_string())
}

/// Two of this address and one of loopback that nobody listens at.
fn ports(ip: IpAddr) -> io::Result<[u16; 3]> {
    // Held until all are found, so that they differ.
    let held = [
        TcpListener::bind((ip, 0))?,
        TcpListener::bind((ip, 0))?,
        TcpListener::bind(("127.0.0.1", 0))?,
    ];
    let [peer, client, metrics] = &held;
    Ok([peer.local_addr()?.port(), client.local_addr()?.port(), metrics.local_addr()?.port()])
}
