//! Taking a backup.

use std::time::Duration;

use async_compression::Level;
use async_compression::tokio::write::ZstdEncoder;
use etcd_operator_etcd::client::{MemberStatus, Snapshot};
use etcd_operator_etcd::dial::Endpoint;
use etcd_operator_types::ClusterId;
use jiff::Timestamp;
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, timeout, timeout_at};

use crate::error::{Error, of_io};
use crate::manifest::{FORMAT, Life, Manifest, Name};
use crate::retain::{Keep, surplus};
use crate::room::Room;
use crate::store::{Backup, Store};
use crate::stream::{Counted, Meter, Progress, Proven, prove_up_to};

/// zstd's own default: a database of Kubernetes objects becomes a fifth, some 300 MB/s on one core.
const LEVEL: i32 = 3;
/// For etcd's answers before the stream.
const ASK: Duration = Duration::from_secs(5);
/// How often it is asked whether it may go on, while nothing can be written.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// What is wanted.
#[derive(Clone, Debug)]
pub struct Order {
    /// The EtcdBackup.
    pub backup: String,
    /// Of which run: letters, digits, `-`.
    pub id: String,
    /// The EtcdCluster.
    pub cluster: String,
    /// metadata.uid of that; empty = not known.
    pub cluster_uid: String,
    /// Only of this etcd cluster.
    pub cluster_id: Option<ClusterId>,
    /// Which life of it.
    pub lineage: i64,
    /// How long it may take.
    pub limit: Duration,
    /// Of the operator.
    pub operator_version: String,
}

/// Returns once there is no more room, or whoever gives it wants an end.
async fn refused(room: &dyn Room) -> String {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        if let Err(why) = room.check(0) {
            return why;
        }
    }
}

/// Takes a backup of a member, proves it by reading it again, and only then gives it its manifest. One of the same run that is there already
/// is taken for it. No other is removed here ([`clear`]).
///
/// # Errors
/// When the member is not fit to be backed up, etcd or the store fail, it takes too long, or what was stored is not what was read. Nothing counts
/// as a backup then, and what was written is taken away again if the store lets us.
pub async fn take(
    etcd: &dyn Endpoint,
    place: &Store,
    room: &dyn Room,
    order: &Order,
    now: Timestamp,
    progress: &Progress,
) -> Result<Backup, Error> {
    let until = Instant::now() + order.limit;
    let late = |_| Error::Late(order.limit.as_secs());
    if let Some(there) = timeout_at(until, place.of_run(&order.id)).await.map_err(late)?? {
        return Ok(there);
    }
    let status = timeout_at(until, fit(etcd, order)).await.map_err(late)??;
    let db_size = u64::try_from(status.db_size).unwrap_or(0);
    room.check(db_size).map_err(Error::Room)?;
    progress.begin(db_size);

    // Whole seconds, as in its name.
    let taken = Timestamp::from_second(now.as_second()).unwrap_or(now);
    let name = Name { taken, id: order.id.clone() };
    let meter = Meter::new(place.writer(&name), room);
    let mut encoder = ZstdEncoder::with_quality(meter, Level::Precise(LEVEL));
    let streamed = {
        let mut out = Counted { inner: &mut encoder, progress };
        let snapshot = async {
            timeout_at(until, etcd.snapshot(&mut out)).await.map_err(late)?.map_err(Error::Etcd)
        };
        tokio::select! {
            streamed = snapshot => streamed,
            // As long as it lasts etcd keeps the pages of that moment, however slow the store is.
            why = refused(room) => Err(Error::Room(why)),
        }
    };
    let streamed = match streamed {
        Ok(snapshot) => match timeout_at(until, encoder.shutdown()).await {
            Ok(Ok(())) => Ok(snapshot),
            Ok(Err(error)) => Err(of_io("cannot write the backup", &error)),
            Err(elapsed) => Err(late(elapsed)),
        },
        Err(error) => Err(error),
    };
    let finished = match streamed {
        Ok(snapshot) => {
            drop(encoder);
            timeout_at(until, proven(place, &name, progress, &snapshot))
                .await
                .map_err(late)
                .and_then(|proven| proven)
        }
        Err(error) => {
            let meter = encoder.get_mut();
            if !meter.is_finishing {
                // What a bucket holds of an upload that was not finished costs money.
                let _ = timeout(ASK, meter.inner.abort()).await;
            }
            Err(meter.stopped.take().unwrap_or(error))
        }
    };
    let committed = match finished {
        Ok(proven) => {
            let manifest = Manifest {
                format: FORMAT,
                backup: order.backup.clone(),
                id: order.id.clone(),
                cluster: order.cluster.clone(),
                cluster_uid: order.cluster_uid.clone(),
                cluster_id: status.cluster_id.to_string(),
                member_id: status.member_id.to_string(),
                lineage: order.lineage,
                etcd_version: status.version,
                revision: status.revision,
                taken,
                object: name.data(),
                bytes: proven.bytes,
                sha256: proven.sha256,
                db_bytes: proven.db_bytes,
                db_sha256: proven.db_sha256,
                operator_version: order.operator_version.clone(),
            };
            place.commit(&name, &manifest).await.map(|()| manifest)
        }
        Err(error) => Err(error),
    };
    match committed {
        Ok(manifest) => Ok(Backup { name, manifest }),
        Err(error) => {
            // Data without a manifest: nobody would look for it.
            let _ = timeout(ASK, place.remove(&name)).await;
            Err(error)
        }
    }
}

/// Reads what was written again: it is what etcd sent.
async fn proven(
    place: &Store,
    name: &Name,
    progress: &Progress,
    sent: &Snapshot,
) -> Result<Proven, Error> {
    progress.begin(sent.bytes);
    let read = prove_up_to(
        sent.bytes,
        place.read(name).await?,
        &mut Counted { inner: tokio::io::sink(), progress },
    )
    .await?;
    if read.db_sha256 == sent.sha256 {
        return Ok(read);
    }
    let why = format!(
        "etcd sent a database with SHA-256 {}, and {} has one with {}",
        sent.sha256,
        name.data(),
        read.db_sha256
    );
    Err(Error::Damaged(format!("{why}: the store altered the data")))
}

/// A member whose data is that of the cluster: it is part of a quorum, as a linearizable read through it shows, and nothing accuses its store.
async fn fit(etcd: &dyn Endpoint, order: &Order) -> Result<MemberStatus, Error> {
    let members = etcd.member_list(ASK).await?;
    let status = etcd.status(ASK).await?;
    if let Some(wanted) = order.cluster_id.filter(|id| *id != members.cluster_id) {
        let why = format!(
            "{} belongs to cluster {:016x}, but a backup of {:016x} was requested",
            etcd.url(),
            members.cluster_id.0,
            wanted.0
        );
        return Err(Error::Source(why));
    }
    if status.is_learner {
        return Err(Error::Source(format!(
            "{} is a learner and may not have all the data yet",
            etcd.url()
        )));
    }
    if !status.accused().is_empty() {
        let why = format!(
            "etcd has raised the alarm CORRUPT, so it is unknown which member's data is correct ({})",
            status.errors.join("; ")
        );
        return Err(Error::Corrupt(why));
    }
    Ok(status)
}

/// Which of the backups in a place are one's own: others may have theirs beside them.
#[derive(Clone, Copy, Debug)]
pub struct Whose<'a> {
    /// The EtcdBackup.
    pub backup: &'a str,
    /// Only of this life of the cluster; `None` = of all that the EtcdBackup ever had: nobody else writes there, and what is unfinished was left
    /// by a process that died.
    pub life: Option<&'a Life>,
}

/// Removes what is more than is wanted, but never `spare`, and what was left unfinished. Returns how many backups are left.
///
/// # Errors
/// When the store does not list or remove; what is wanted is never touched.
pub async fn clear(
    place: &Store,
    whose: Whose<'_>,
    keep: Keep,
    spare: Option<&Name>,
    now: Timestamp,
) -> Result<usize, Error> {
    let listed = place.list().await?;
    let is_own = |backup: &&Backup| {
        let manifest = &backup.manifest;
        manifest.backup == whose.backup && whose.life.is_none_or(|life| *life == manifest.life())
    };
    let own: Vec<&Backup> = listed.backups.iter().filter(is_own).collect();
    let gone =
        surplus(own.iter().map(|backup| (&backup.name, backup.manifest.life())), keep, spare, now);
    for name in &gone {
        place.remove(name).await?;
    }
    let grace = if whose.life.is_none() { Duration::ZERO } else { UNFINISHED };
    let is_over = |name: &Name| {
        Duration::try_from(now.duration_since(name.taken)).unwrap_or_default() >= grace
    };
    for name in listed.unfinished.iter().filter(|name| is_over(name)) {
        place.remove(name).await?;
    }
    for (file, name) in place.staged()? {
        if is_over(&name) {
            std::fs::remove_file(&file).map_err(|error| {
                Error::Config(format!("cannot remove {}: {error}", file.display()))
            })?;
        }
    }
    Ok(own.len() - gone.len())
}

/// Nobody's backup takes longer.
const UNFINISHED: Duration = Duration::from_secs(7 * 86_400);
