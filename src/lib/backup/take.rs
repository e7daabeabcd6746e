//! Takes a backup.
//!
//! [`take()`] checks that the member has the cluster's data, and streams its snapshot through
//! compression and encryption into the store. It then reads the stored data back, and compares it
//! with what etcd sent. The manifest is written last, so only a verified backup is ever listed.

use std::path::Path;
use std::time::Duration;

use async_compression::Level;
use async_compression::tokio::write::ZstdEncoder;
use async_compression::zstd::CParameter;
use etcd_operator_etcd::client::Snapshot;
use etcd_operator_etcd::dial::Endpoint;
use etcd_operator_types::Timestamp;
use object_store::buffered::BufWriter;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::time::{Instant, timeout, timeout_at};

use crate::encryption::Cipher;
use crate::error::{Error, from_io};
use crate::history::Origin;
use crate::manifest::{HISTORY_FORMAT, Manifest, Name};
use crate::plain::{UnpackError, write_atomically};
use crate::progress::{Counted, Progress};
use crate::request::Request;
use crate::space::{SpaceCheck, SpaceError};
use crate::store::{Backup, Store};
use crate::stream::{LEVEL, SpaceGuard, Verified, verify_up_to};

/// The timeout of the calls to etcd before the stream, and of each cleanup step.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval of the space check that also runs while the stream is stalled.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// One thread compresses while another receives and hashes. More would take cores from etcd and the
/// API server.
const WORKERS: u32 = 1;
/// The input that the worker takes at a time. zstd buffers several jobs, and its default is 8 MiB.
const JOB_BYTES: u32 = 2 << 20;

/// Takes a backup of a member, verifies it by reading it back, and only then writes its manifest.
/// If the run already has a backup, that one is returned. No other backup is removed; see
/// [`crate::prune()`].
///
/// # Errors
/// When the backup must be encrypted, the member is not a suitable source, etcd or the store fails,
/// the timeout expires, or the stored data differs from what etcd sent. There is no backup then, and
/// the written data is removed if possible.
pub async fn take(
    etcd: &dyn Endpoint,
    store: &Store,
    space: &dyn SpaceCheck,
    request: &Request,
    now: Timestamp,
    progress: &Progress,
) -> Result<Backup, Error> {
    let store = &store.clone().for_writer(&request.supersedes);
    let deadline = Deadline::after(request.timeout);
    deadline.limit(store.check_writer(&request.recipients, now)).await?;
    if let Some(existing) = deadline.limit(store.find_run(&request.id)).await? {
        return Ok(existing);
    }
    let mut origin = deadline.limit(Origin::find(etcd, store, request, now)).await?;
    let db_size = u64::try_from(origin.status.db_size).unwrap_or(0);
    space.check(db_size).map_err(Error::NoSpace)?;
    progress.start_stage(db_size);

    // The name holds only whole seconds, and the manifest must agree with it.
    let now = now.to_jiff().unwrap_or_default();
    let taken = jiff::Timestamp::from_second(now.as_second()).unwrap_or(now);
    let name = Name { taken, id: request.id.clone(), is_encrypted: !request.recipients.is_empty() };
    let cipher = &Cipher::new(&request.recipients);
    let committed = async {
        let sent = upload(etcd, store.writer(&name), cipher, space, deadline, progress).await?;
        let verified = deadline.limit(read_back(store, &name, cipher, progress, &sent)).await?;
        // Without the link, readers ask. That is better than the loss of a verified snapshot.
        let _ = deadline.limit(origin.link_simultaneous(store)).await;
        let manifest = manifest(request, &name, origin, verified);
        store.commit(&name, &manifest).await.map(|()| manifest)
    };
    match committed.await {
        Ok(manifest) => Ok(Backup { name, manifest }),
        Err(error) => {
            // Data without a manifest would only take up space.
            let _ = timeout(CALL_TIMEOUT, store.remove(&name)).await;
            Err(error)
        }
    }
}

/// Takes a snapshot into the file `out`, without compression and without a manifest, and encrypts
/// it if there are recipients. The file is created or replaced only once it is complete and durable.
///
/// # Errors
/// When etcd or the disk fails, the space runs out, or the data differs from etcd's digest.
pub async fn take_plain(
    etcd: &dyn Endpoint,
    out: &Path,
    recipients: &[String],
    space: &dyn SpaceCheck,
) -> Result<Snapshot, UnpackError> {
    let failed = |source| UnpackError::Snapshot { name: out.display().to_string(), source };
    let status = etcd.status(CALL_TIMEOUT).await.map_err(Error::Etcd).map_err(failed)?;
    let db_size = u64::try_from(status.db_size).unwrap_or(0);
    space.check(db_size).map_err(Error::NoSpace).map_err(failed)?;
    let write = async |file: &mut tokio::fs::File| {
        let mut out = Cipher::new(recipients).encrypt(file).await?;
        let snapshot = stream(etcd, &mut out, space).await?;
        out.shutdown().await.map_err(|error| from_io("cannot write the snapshot", &error))?;
        Ok(snapshot)
    };
    write_atomically(out, async |file| write(file).await.map_err(failed)).await
}

/// The time by which a backup must be complete.
#[derive(Clone, Copy)]
struct Deadline {
    at: Instant,
    timeout: Duration,
}

impl Deadline {
    fn after(timeout: Duration) -> Self {
        Self { at: Instant::now() + timeout, timeout }
    }

    async fn limit<T>(self, step: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        timeout_at(self.at, step).await.unwrap_or(Err(Error::Timeout(self.timeout)))
    }
}

/// Streams a compressed snapshot into `writer`, and aborts the upload if that fails.
async fn upload(
    etcd: &dyn Endpoint,
    writer: BufWriter,
    cipher: &Cipher,
    space: &dyn SpaceCheck,
    deadline: Deadline,
    progress: &Progress,
) -> Result<Snapshot, Error> {
    let mut guard = SpaceGuard::new(writer, space);
    let uploaded = async {
        let encrypted = cipher.encrypt(&mut guard).await?;
        let threads = [CParameter::nb_workers(WORKERS), CParameter::job_size(JOB_BYTES)];
        let level = Level::Precise(LEVEL);
        let mut encoder = ZstdEncoder::with_quality_and_params(encrypted, level, &threads);
        let mut out = Counted { inner: &mut encoder, progress };
        let snapshot = deadline.limit(stream(etcd, &mut out, space)).await?;
        let finish = async {
            encoder.shutdown().await.map_err(|error| from_io("cannot write the backup", &error))
        };
        deadline.limit(finish).await.map(|()| snapshot)
    };
    let error = match uploaded.await {
        Ok(snapshot) => return Ok(snapshot),
        Err(error) => error,
    };
    if !guard.is_finishing {
        // A bucket charges for the parts of an unfinished upload.
        let _ = timeout(CALL_TIMEOUT, guard.inner.abort()).await;
    }
    Err(guard.stopped.take().unwrap_or(error))
}

/// Streams a snapshot into `out`, and stops if the space runs out.
async fn stream(
    etcd: &dyn Endpoint,
    out: &mut (impl AsyncWrite + Send + Unpin),
    space: &dyn SpaceCheck,
) -> Result<Snapshot, Error> {
    tokio::select! {
        biased;
        // etcd cannot reuse the snapshot's pages during the stream, so its database may grow even
        // while a slow store accepts no data.
        error = space_runs_out(space) => Err(Error::NoSpace(error)),
        snapshot = etcd.snapshot(out) => Ok(snapshot?),
    }
}

/// Waits until the space check fails.
async fn space_runs_out(space: &dyn SpaceCheck) -> SpaceError {
    loop {
        tokio::time::sleep(SPACE_CHECK_INTERVAL).await;
        if let Err(error) = space.check(0) {
            return error;
        }
    }
}

fn manifest(request: &Request, name: &Name, origin: Origin, verified: Verified) -> Manifest {
    let Origin { status: source, history, descent, .. } = origin;
    Manifest {
        format: if history == 0 { name.format() } else { HISTORY_FORMAT },
        backup: request.backup.clone(),
        id: request.id.clone(),
        cluster: request.cluster.clone(),
        cluster_uid: request.cluster_uid.clone(),
        cluster_id: source.cluster_id.to_string(),
        member_id: source.member_id.to_string(),
        lineage: request.lineage,
        history,
        restored: false,
        supersedes: Vec::new(),
        descent: Some(descent),
        etcd_version: source.version,
        revision: source.revision,
        taken: name.taken,
        object: name.data(),
        bytes: verified.bytes,
        sha256: verified.sha256,
        db_bytes: verified.db_bytes,
        db_sha256: verified.db_sha256,
        operator_version: request.operator_version.clone(),
        recipients: request.recipients.clone(),
    }
}

/// Reads the stored data back, and verifies that it is what etcd sent.
async fn read_back(
    store: &Store,
    name: &Name,
    cipher: &Cipher,
    progress: &Progress,
    sent: &Snapshot,
) -> Result<Verified, Error> {
    progress.start_stage(sent.bytes);
    let read = verify_up_to(
        sent.bytes,
        store.read(name).await?,
        &cipher.own,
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
