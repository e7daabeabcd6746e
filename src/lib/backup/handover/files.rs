//! Sends the files of a copy over a connection, and puts them in the place of another copy.
//!
//! The stream has the size of the copy (`u64`). Each file follows with the length of its name (`u16`),
//! the name, its size (`u64`) and its content. An empty name ends the stream.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_operator_api::backup::{FormerRecording, Recording};
use tempfile::TempDir;
use tokio::fs::{self, File};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::error::Error;
use crate::history::{Catalog, Segment, former_copy};
use crate::keys;
use crate::manifest::{MANIFEST, Name};
use crate::space::SpaceCheck;
use crate::store::Store;

/// The directory of the control plane's keys in a copy.
const KEYS: &str = "keys";
/// The start of the name of a directory with received files.
const INCOMING: &str = "incoming-";
/// The recorder adds and merges files meanwhile, so the copy is listed again, at most so often.
const MOST_LISTINGS: usize = 10;
/// A file is synced in parts of this size, so that no long sync delays etcd on the same disk.
const PART_BYTES: u64 = 4 << 20;
/// The longest time for one part.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The copy of one cluster's continuous backup on this node.
#[derive(Clone)]
pub struct Owner {
    /// Its directory, which may have other backups too.
    pub dir: PathBuf,
    /// The name of the EtcdBackup.
    pub backup: String,
    /// The `metadata.uid` of the EtcdCluster.
    pub cluster_uid: String,
}

/// All files of another node's copy, verified. Dropping this removes those that were not installed.
pub struct Received {
    owner: Owner,
    /// It is a store of its own. Readers of the own copy ignore such a subdirectory.
    dir: TempDir,
    names: Vec<String>,
}

/// Sends a copy while its recorder runs.
///
/// # Errors
/// When the copy cannot be read, or the connection fails or stalls.
pub async fn send(owner: &Owner, out: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    let mut sent = BTreeSet::new();
    for listing in 0..MOST_LISTINGS {
        let mut files = list(owner).await?;
        if listing == 0 {
            out.write_u64(files.iter().map(|(_, size)| size).sum()).await?;
        }
        files.retain(|(name, _)| sent.insert(name.clone()));
        if files.is_empty() {
            break;
        }
        for (name, _) in files {
            let mut file = match File::open(owner.dir.join(&name)).await {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                opened => opened?,
            };
            let mut left = file.metadata().await?.len();
            out.write_u16(u16::try_from(name.len()).map_err(io::Error::other)?).await?;
            out.write_all(name.as_bytes()).await?;
            out.write_u64(left).await?;
            while left > 0 {
                left -= copy_part(&mut file, out, left).await?;
            }
        }
    }
    out.write_u16(0).await?;
    out.shutdown().await
}

/// The names and the sizes of a copy's files.
async fn list(owner: &Owner) -> io::Result<Vec<(String, u64)>> {
    let store = Store::directory(&owner.dir).map_err(io::Error::other)?;
    let catalog = Catalog::only(&store, |manifest| {
        manifest.backup == owner.backup
            && manifest.cluster_uid == owner.cluster_uid
            && manifest.is_recorded()
    });
    let catalog = catalog.await.map_err(io::Error::other)?;
    // A recorder that finds a snapshot ahead of the segments leaves a gap.
    let end = catalog.segments.keys().map(|segment| segment.last).max().unwrap_or(0);
    let mut files = Vec::new();
    for backup in catalog.backups.iter().filter(|backup| backup.manifest.revision <= end) {
        files.extend([(backup.name.data(), backup.manifest.bytes), (backup.name.manifest(), 0)]);
    }
    if files.is_empty() {
        return Err(io::Error::other(
            "the copy has no snapshot that its recorded changes have reached; if that lasts, see \
             this node's entry in status.recordings of the EtcdBackup",
        ));
    }
    let keys = std::fs::read_dir(owner.dir.join(KEYS)).into_iter().flatten().flatten();
    let keys = keys.map(|entry| format!("{KEYS}/{}", entry.file_name().to_string_lossy()));
    files.extend(keys.filter(|name| is_of_a_copy(name)).map(|name| (name, 0)));
    files.extend(catalog.segments.iter().map(|(segment, size)| (segment.name(), *size)));
    Ok(files)
}

/// Receives a copy beside the own one, which stays as it is.
///
/// # Errors
/// When the disk lacks the space, the stream is invalid, stalls or ends early, or a file is damaged.
pub async fn receive(
    owner: Owner,
    input: &mut (impl AsyncRead + Unpin),
    space: &impl SpaceCheck,
) -> io::Result<Received> {
    remove_leftovers(&owner.dir);
    space.check(timeout(STALL_TIMEOUT, input.read_u64()).await??).map_err(io::Error::other)?;
    let dir = tempfile::Builder::new().prefix(INCOMING).tempdir_in(&owner.dir)?;
    let mut names = Vec::new();
    while let Some((name, mut left)) = timeout(STALL_TIMEOUT, read_header(input)).await?? {
        let path = dir.path().join(&name);
        fs::create_dir_all(path.parent().unwrap_or(dir.path())).await?;
        let mut options = File::options();
        options.write(true).create_new(true).mode(0o600);
        let mut file = options.open(path).await?;
        while left > 0 {
            space.check(left).map_err(io::Error::other)?;
            left -= copy_part(input, &mut file, left).await?;
            file.sync_data().await?;
        }
        names.push(name);
    }
    if let Some(why) = first_damage(dir.path()).await.map_err(io::Error::other)? {
        return Err(io::Error::other(format!(
            "that copy is damaged, so this node keeps its own: {why}. If that lasts, check the \
             other node's disk, and move the file out of its copy"
        )));
    }
    Ok(Received { owner, dir, names })
}

/// Reads all files in a directory. A node has no private key, so it cannot check encrypted segments.
async fn first_damage(dir: &Path) -> Result<Option<String>, Error> {
    let store = Store::directory(dir)?;
    let versions = keys::list(&store).await?;
    let mut damaged = store.list().await?.damaged.into_iter().map(|(_, error)| error);
    if let Some(error) = damaged.next().or(versions.damaged.into_iter().next()) {
        return Ok(Some(error.to_string()));
    }
    for version in &versions.intact {
        match keys::load(&store, version).await {
            Err(Error::Damaged(why)) => return Ok(Some(why)),
            loaded => drop(loaded?),
        }
    }
    let mut catalog = Catalog::of(&store).await?;
    let damage = catalog.drop_damaged(&store).await?.files.into_iter().next();
    Ok(damage.or_else(|| catalog.backups.is_empty().then(|| "a snapshot is missing".to_owned())))
}

async fn read_header(input: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<(String, u64)>> {
    let mut name = vec![0; input.read_u16().await?.into()];
    if name.is_empty() {
        return Ok(None);
    }
    input.read_exact(&mut name).await?;
    let name = String::from_utf8(name).ok().filter(|name| is_of_a_copy(name));
    let why = "the other node has sent a file that is not part of a backup; check that both nodes' \
               agents run the same release";
    let name = name.ok_or_else(|| io::Error::other(why))?;
    Ok(Some((name, input.read_u64().await?)))
}

/// No such name leads out of the copy's directory.
fn is_of_a_copy(name: &str) -> bool {
    let (dir, file) = name.split_once('/').unwrap_or(("", name));
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    let is_known = match dir {
        "" => Name::parse(name).is_some() && file == name,
        KEYS => file.starts_with(|letter: char| letter.is_ascii_digit()),
        _ => Segment::parse(name).is_some(),
    };
    is_known && file.chars().all(is_allowed)
}

/// Copies the next part of a file of which `left` bytes are missing, and returns its size.
async fn copy_part(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    left: u64,
) -> io::Result<u64> {
    let mut part = from.take(left.min(PART_BYTES));
    match timeout(STALL_TIMEOUT, tokio::io::copy(&mut part, to)).await?? {
        0 => Err(ErrorKind::UnexpectedEof.into()),
        bytes => Ok(bytes),
    }
}

/// Removes what an agent that was killed has received into the directory of a copy.
pub fn remove_leftovers(dir: &Path) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(INCOMING) {
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

impl Received {
    /// Replaces the own copy, whose recorder must have stopped. The oldest manifest comes last, so
    /// after an interruption the copy lacks its start, and is asked for again.
    ///
    /// # Errors
    /// When the directory cannot be written.
    pub async fn install(&self) -> io::Result<()> {
        let Owner { dir, backup, cluster_uid } = self.owner.clone();
        let store = Store::directory(&dir).map_err(io::Error::other)?;
        let all = FormerRecording { name: backup, cluster_uid, expired_revision: i64::MAX };
        former_copy(&store, &all, Recording::default()).await.map_err(io::Error::other)?;

        let (manifests, data): (Vec<_>, Vec<_>) =
            self.names.iter().rev().partition(|name| name.ends_with(MANIFEST));
        for files in [data, manifests] {
            let mut parents = BTreeSet::from([dir.clone()]);
            for name in files {
                let path = dir.join(name);
                let parent = path.parent().unwrap_or(&dir);
                if parents.insert(parent.to_owned()) {
                    fs::create_dir_all(parent).await?;
                }
                fs::rename(self.dir.path().join(name), &path).await?;
            }
            for parent in parents {
                File::open(parent).await?.sync_all().await?;
            }
        }
        fs::remove_dir_all(self.dir.path()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::space::NoLimit;

    /// The error for a stream with one file of one byte, which claims to have this size.
    async fn refusal(name: &str, size: u64) -> io::Error {
        let dir = tempfile::tempdir().unwrap();
        let owner =
            Owner { dir: dir.path().into(), backup: "b".into(), cluster_uid: String::new() };
        let length = u16::try_from(name.len()).unwrap().to_be_bytes();
        let stream =
            [&[0; 8], &length[..], name.as_bytes(), &size.to_be_bytes(), b"x\0\0"].concat();
        let error = receive(owner, &mut &stream[..], &NoLimit).await.err().unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "{name}");
        error
    }

    #[tokio::test]
    async fn a_stream_that_ends_early_or_names_another_file_is_refused_and_leaves_nothing() {
        let snapshot = "20260101T000000Z-run-1.db.zst";
        assert!(refusal(snapshot, 1).await.to_string().contains("a snapshot is missing"));
        for size in [3, 4] {
            assert_eq!(refusal(snapshot, size).await.kind(), ErrorKind::UnexpectedEof);
        }
        for name in [
            "other",
            "keys/..",
            "keys/1/../../x",
            &format!("/{snapshot}"),
            &format!("../{snapshot}"),
        ] {
            assert!(refusal(name, 1).await.to_string().contains("the same release"), "{name}");
        }
    }

    #[tokio::test]
    async fn a_copy_without_a_snapshot_is_not_sent() {
        let dir = tempfile::tempdir().unwrap();
        let owner =
            Owner { dir: dir.path().into(), backup: "b".into(), cluster_uid: String::new() };
        let error = send(&owner, &mut Vec::new()).await.unwrap_err();
        assert!(error.to_string().contains("status.recordings"), "{error}");
    }
}
