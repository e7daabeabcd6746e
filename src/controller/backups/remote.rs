//! Backups into object stores: the controller's own work, as agents read no Secret. A run is one task of this process; the next controller
//! begins it anew.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::backup::{Bucket, S3Store};
use etcd_operator_api::member::{BackupTaken, RemoteBackup};
use etcd_operator_backup::{
    self as backup, Backup, Credentials, GoogleKey, Hidden, Keep, Order, Progress, Provider, Room, Store, Whose,
};
use etcd_operator_etcd::client::Tls;
use etcd_operator_etcd::dial::Dial;
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, ResourceExt as _};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::clock;
use crate::controller::Context;
use crate::controller::lease::Claim;

/// Why a run ended without a backup: reason and message.
pub(crate) type Failure = (String, String);

/// A run of this process.
#[derive(Clone)]
pub(crate) enum Run {
    UnderWay,
    Over(Result<BackupTaken, Failure>),
}

/// All of them, by their ID. They end with the process.
#[derive(Default)]
pub(crate) struct Runs {
    runs: Arc<Mutex<HashMap<String, Run>>>,
    /// What is being read from etcd.
    reads: Arc<Mutex<HashMap<String, Read>>>,
    tasks: Mutex<JoinSet<()>>,
    /// Runs that could not be begun, and since when they are known.
    seen: Mutex<HashMap<String, clock::Instant>>,
    /// One at a time: each holds some 30 MiB.
    turn: Turn,
}

struct Read {
    cluster: String,
    is_broken_off: Arc<AtomicBool>,
    progress: Arc<Progress>,
}

struct Turn(Arc<Semaphore>);

impl Default for Turn {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Nothing is left half-changed under these locks.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Runs {
    /// What is known of a run; `None` = it was not begun here.
    pub(crate) fn look(&self, id: &str) -> Option<Run> {
        lock(&self.runs).get(id).cloned()
    }

    /// Its end is written down elsewhere.
    pub(crate) fn forget(&self, id: &str) {
        lock(&self.runs).remove(id);
        lock(&self.seen).remove(id);
    }

    /// For how long this process has known of a run that it could not begin yet.
    pub(crate) fn waited(&self, id: &str) -> Duration {
        lock(&self.seen).entry(id.to_owned()).or_insert_with(clock::instant).elapsed()
    }

    /// Whether one is under way, or waits for its turn.
    pub(crate) fn is_busy(&self) -> bool {
        lock(&self.runs).values().any(|run| matches!(run, Run::UnderWay))
    }

    /// Has those of a cluster end, with what they have written taken back: while a snapshot is read etcd cannot defragment, and answers nobody if it is told to.
    /// Returns whether one is under way.
    pub(crate) fn break_off(&self, cluster: &str) -> bool {
        let reads = lock(&self.reads);
        // The second time it is read from the store.
        let its = || reads.values().filter(|read| read.cluster == cluster && read.progress.now().0 < 2);
        its().for_each(|read| read.is_broken_off.store(true, Ordering::Relaxed));
        its().next().is_some()
    }

    /// Begins one.
    pub(crate) fn begin(&self, work: Work) {
        let id = work.order.id.clone();
        lock(&self.runs).insert(id.clone(), Run::UnderWay);
        let (runs, reads, turn) = (Arc::clone(&self.runs), Arc::clone(&self.reads), Arc::clone(&self.turn.0));
        let mut tasks = lock(&self.tasks);
        while tasks.try_join_next().is_some() {}
        tasks.spawn(async move {
            let outcome = work.run(&id, &reads, turn).await;
            lock(&reads).remove(&id);
            let mut runs = lock(&runs);
            match outcome {
                Some(outcome) => drop(runs.insert(id, Run::Over(outcome))),
                // Whoever leads begins it anew.
                None => drop(runs.remove(&id)),
            }
        });
    }
}

/// One run.
pub(crate) struct Work {
    pub(crate) dial: Arc<dyn Dial>,
    pub(crate) tls: Tls,
    /// Of the member that is asked.
    pub(crate) endpoint: String,
    pub(crate) store: Store,
    /// What a human calls it.
    pub(crate) shown: String,
    pub(crate) order: Order,
    pub(crate) keep: Keep,
    /// Whoever leads no more ends it: the next leader begins it anew.
    pub(crate) lease: Claim,
}

impl Work {
    /// `None` where this replica does not lead any more.
    async fn run(
        self,
        id: &str,
        reads: &Mutex<HashMap<String, Read>>,
        turn: Arc<Semaphore>,
    ) -> Option<Result<BackupTaken, Failure>> {
        let _turn = turn.acquire().await;
        if !self.lease.is_held() {
            return None;
        }
        let (is_broken_off, progress) = (Arc::new(AtomicBool::new(false)), Arc::new(Progress::default()));
        let cluster = self.order.cluster.clone();
        let read = Read { cluster, is_broken_off: Arc::clone(&is_broken_off), progress: Arc::clone(&progress) };
        lock(reads).insert(id.to_owned(), read);
        let taken = self.take(&is_broken_off, &progress).await;
        self.lease.is_held().then_some(taken)
    }

    async fn take(&self, is_broken_off: &AtomicBool, progress: &Progress) -> Result<BackupTaken, Failure> {
        let now = || backup::timestamp(clock::now_ms());
        let etcd = self.dial.etcd(&self.endpoint, &self.tls).await.map_err(|error| of_store(error.into()))?;
        let leads = Leads { lease: &self.lease, is_broken_off };
        let taken = backup::take(etcd.as_ref(), &self.store, &leads, &self.order, now(), progress);
        let taken = taken.await.map_err(of_store)?;
        let life = taken.manifest.life();
        let whose = Whose { backup: &self.order.backup, life: Some(&life) };
        let kept = backup::clear(&self.store, whose, self.keep, Some(&taken.name), now()).await;
        Ok(etcd_operator_agent::backup_report(format!("{}/{}", self.shown, taken.name.data()), &taken, kept))
    }
}

/// Nothing more is written by whoever does not lead any more: the writer then takes back what it has begun.
struct Leads<'a> {
    lease: &'a Claim,
    is_broken_off: &'a AtomicBool,
}

impl Room for Leads<'_> {
    fn check(&self, _: u64) -> Result<(), String> {
        if self.is_broken_off.load(Ordering::Relaxed) {
            return Err("etcd's database is full and must be defragmented first".into());
        }
        if self.lease.is_held() { Ok(()) } else { Err("this replica is no longer the leader".into()) }
    }
}

/// The store of an EtcdBackup.
pub(crate) async fn store(context: &Context, bucket: &Bucket) -> Result<Store, Failure> {
    place(context, bucket).await?.store().map_err(of_store)
}

/// How long a URL opens a backup: until a node has begun to read it, and once more where that breaks off.
const SIGNED_FOR: Duration = Duration::from_secs(900);

/// A backup in a bucket, as a node without credentials can read it.
pub(crate) async fn signed(context: &Context, bucket: &Bucket) -> Result<RemoteBackup, Failure> {
    let place = place(context, bucket).await?;
    let (manifest, url) = place.signed(SIGNED_FOR).await.map_err(of_store)?;
    Ok(RemoteBackup {
        url,
        ca: place.ca.map(|ca| String::from_utf8_lossy(&ca).into_owned()).unwrap_or_default(),
        db_bytes: i64::try_from(manifest.db_bytes).unwrap_or(i64::MAX),
        db_sha256: manifest.db_sha256,
    })
}

/// The backup that a path names; of a prefix the newest of this etcd cluster below it, as v1beta2's clients name the same path in EtcdBackup and EtcdRestore.
pub(crate) async fn named(context: &Context, bucket: Bucket, cluster: &EtcdCluster) -> Result<Bucket, Failure> {
    let url = bucket.url();
    if url.ends_with(backup::DATA) {
        return Ok(bucket);
    }
    let found = store(context, &bucket).await?.list().await.map_err(of_store)?.backups;
    let own = cluster.status.as_ref().and_then(|status| status.cluster_id.clone()).unwrap_or_default();
    let uid = cluster.uid().unwrap_or_default();
    let why = || {
        let what = format!("no backup of etcd cluster {own} found under {url}");
        let way = format!(
            "to restore a backup of another cluster, or one from before a recovery, name its file, <time>-<id>{}",
            backup::DATA
        );
        ("StoreMissing".to_owned(), format!("{what}: {way}"))
    };
    let newest = newest_of(found, &uid, &own).ok_or_else(why)?;
    Ok(bucket.at(&format!("{}/{}", url.trim_end_matches('/'), newest.name.data())))
}

/// By IDs, as clusters of one name may share a bucket: that of the object, which a restored cluster keeps, and etcd's.
fn newest_of(found: Vec<Backup>, uid: &str, own: &str) -> Option<Backup> {
    found.into_iter().rfind(|backup| (backup.manifest.cluster_uid.as_str(), backup.manifest.cluster_id.as_str()) == (uid, own))
}

fn of_store(error: backup::Error) -> Failure {
    (error.reason().word().to_owned(), error.to_string())
}

/// Where that is, with what opens the door.
async fn place(context: &Context, bucket: &Bucket) -> Result<backup::Bucket, Failure> {
    let (field, path, endpoint, ca) = match bucket {
        Bucket::S3(s3) => ("s3", &s3.path, &s3.endpoint, &s3.ca_secret),
        Bucket::Abs(abs) => ("abs", &abs.path, &abs.endpoint, &abs.ca_secret),
        Bucket::Gcs(gcs) => ("gcs", &gcs.path, &gcs.endpoint, &gcs.ca_secret),
    };
    let provider = match bucket {
        Bucket::S3(s3) if s3.aws_secret.is_empty() => {
            Provider::S3 { region: s3.region.clone(), path_style: s3.force_path_style, credentials: None }
        }
        Bucket::S3(s3) => of_aws(s3, &secret(context, "spec.s3.awsSecret", &s3.aws_secret).await?)?,
        Bucket::Abs(abs) => of_azure(&abs.abs_secret, &secret(context, "spec.abs.absSecret", &abs.abs_secret).await?)?,
        Bucket::Gcs(gcs) if gcs.gcp_secret.is_empty() => Provider::Google(None),
        Bucket::Gcs(gcs) => of_google(&gcs.gcp_secret, &secret(context, "spec.gcs.gcpSecret", &gcs.gcp_secret).await?)?,
    };
    let mut place = backup::Bucket { path: path.clone(), endpoint: endpoint.clone(), ca: None, provider };
    if !ca.is_empty() {
        let field = format!("spec.{field}.caSecret");
        let pem = text(&secret(context, &field, ca).await?, "ca.crt");
        let missing = || ("StoreMissing".to_owned(), format!("{field}: Secret {ca} has no ca.crt"));
        place.ca = Some(pem.ok_or_else(missing)?.into_bytes());
    }
    Ok(place)
}

async fn secret(context: &Context, field: &str, name: &str) -> Result<Secret, Failure> {
    let secrets: Api<Secret> = Api::namespaced(context.client.clone(), &context.args.namespace);
    secrets.get(name).await.map_err(|error| match error {
        kube::Error::Api(status) if status.code == 404 => {
            ("StoreDenied".to_owned(), format!("{field}: Secret {name} not found in this namespace"))
        }
        kube::Error::Api(status) if status.code == 403 => {
            let why = format!(
                "{field}: the controller is not allowed to read Secret {name}; name it etcd-backup, or add its name to the \
                 controller's Role (deploy/rbac-controller.yaml)"
            );
            ("StoreDenied".to_owned(), why)
        }
        error => ("StoreDenied".to_owned(), format!("{field}: cannot read Secret {name}: {error}")),
    })
}

fn text(secret: &Secret, key: &str) -> Option<String> {
    let bytes = secret.data.as_ref()?.get(key)?;
    String::from_utf8(bytes.0.clone()).ok()
}

fn denied(field: &str, name: &str, why: &str) -> Failure {
    ("StoreDenied".to_owned(), format!("{field}: Secret {name} {why}"))
}

/// From the files of the AWS command line.
fn of_aws(s3: &S3Store, secret: &Secret) -> Result<Provider, Failure> {
    let denied = |why| denied("spec.s3.awsSecret", &s3.aws_secret, why);
    let file = text(secret, "credentials").ok_or_else(|| denied("has no key `credentials`"))?;
    let value = |key: &str| of_default_profile(&file, key);
    let (Some(id), Some(secret_key)) = (value("aws_access_key_id"), value("aws_secret_access_key")) else {
        return Err(denied("has no aws_access_key_id and aws_secret_access_key in [default] of `credentials`"));
    };
    let configured = || text(secret, "config").and_then(|config| of_default_profile(&config, "region")).unwrap_or_default();
    let region = if s3.region.is_empty() { configured() } else { s3.region.clone() };
    let credentials = Credentials { id, secret: Hidden(secret_key), token: value("aws_session_token").map(Hidden) };
    Ok(Provider::S3 { region, path_style: s3.force_path_style, credentials: Some(credentials) })
}

/// From the keys that v1beta2 knows.
fn of_azure(name: &str, secret: &Secret) -> Result<Provider, Failure> {
    let account = word(secret, "storage-account");
    let account = account.ok_or_else(|| denied("spec.abs.absSecret", name, "has no key `storage-account`"))?;
    Ok(Provider::Azure { account, key: word(secret, "storage-key").map(Hidden) })
}

/// The same, of which v1beta2 allows one.
fn of_google(name: &str, secret: &Secret) -> Result<Provider, Failure> {
    let key = match (text(secret, "credentials.json"), word(secret, "access-token")) {
        (Some(json), None) => GoogleKey::ServiceAccount(Hidden(json)),
        (None, Some(token)) => GoogleKey::Token(Hidden(token)),
        _ => {
            return Err(denied(
                "spec.gcs.gcpSecret",
                name,
                "must have exactly one of the keys `credentials.json` and `access-token`",
            ));
        }
    };
    Ok(Provider::Google(Some(key)))
}

/// A value without the line's end that a file has.
fn word(secret: &Secret, key: &str) -> Option<String> {
    text(secret, key).map(|text| text.trim().to_owned()).filter(|word| !word.is_empty())
}

/// A value of the profile `default`; what stands before any profile counts as of it.
fn of_default_profile(file: &str, key: &str) -> Option<String> {
    let mut profile = "default".to_owned();
    for line in file.lines().map(str::trim) {
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            name.trim().trim_start_matches("profile ").trim().clone_into(&mut profile);
        } else if let Some((name, value)) = line.split_once('=')
            && profile == "default"
            && name.trim() == key
        {
            return Some(value.trim().to_owned());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use etcd_operator_backup::{Manifest, Name};

    use super::*;

    #[test]
    fn the_default_profile_of_the_files_is_read() {
        let file =
            "# a comment\n[other]\naws_access_key_id = no\n[default]\naws_access_key_id=AKIA\n aws_secret_access_key = a/b+c=\n";
        assert_eq!(of_default_profile(file, "aws_access_key_id").as_deref(), Some("AKIA"));
        assert_eq!(of_default_profile(file, "aws_secret_access_key").as_deref(), Some("a/b+c="));
        assert_eq!(of_default_profile(file, "aws_session_token"), None);
        assert_eq!(of_default_profile("[profile default]\nregion = eu-central-1", "region").as_deref(), Some("eu-central-1"));
        assert_eq!(of_default_profile("region = x", "region").as_deref(), Some("x"));
    }

    #[test]
    fn a_prefix_stands_for_no_other_clusters_backup() {
        let backup = |hour: u32, uid: &str, id: &str| {
            let name = Name::parse(&format!("20260101T{hour:02}0000Z-run-1.db.zst")).unwrap();
            let manifest = Manifest {
                format: backup::FORMAT,
                backup: "nightly".into(),
                id: name.id.clone(),
                cluster: "kube-etcd".into(),
                cluster_uid: uid.into(),
                cluster_id: id.into(),
                member_id: "1".into(),
                lineage: 1,
                etcd_version: "3.6.16".into(),
                revision: 1,
                taken: name.taken,
                object: name.data(),
                bytes: 1,
                sha256: String::new(),
                db_bytes: 1,
                db_sha256: String::new(),
                operator_version: String::new(),
            };
            Backup { name, manifest }
        };
        let all = || vec![backup(1, "x", "a"), backup(2, "x", "a"), backup(3, "x", "b"), backup(4, "y", "a"), backup(5, "", "a")];
        assert_eq!(newest_of(all(), "x", "a"), Some(backup(2, "x", "a")));
        assert_eq!(newest_of(all(), "x", "c"), None);
    }

    fn secret(keys: &[(&str, &str)]) -> Secret {
        let data = keys.iter().map(|(key, text)| ((*key).to_owned(), k8s_openapi::ByteString((*text).into())));
        Secret { data: Some(data.collect()), ..Secret::default() }
    }

    #[test]
    fn credentials_come_from_the_keys_that_v1beta2_knows() {
        let file = "[default]\naws_access_key_id=AKIA\naws_secret_access_key = a/b+c=\n";
        let s3 = S3Store { aws_secret: "etcd-backup".into(), ..S3Store::default() };
        let aws = |keys: &[(&str, &str)]| of_aws(&s3, &secret(keys));
        let Provider::S3 { region, credentials, .. } = aws(&[("credentials", file), ("config", "region = x")]).unwrap() else {
            panic!("another provider")
        };
        assert_eq!((region.as_str(), credentials.unwrap().id.as_str()), ("x", "AKIA"));

        let azure = |keys: &[(&str, &str)]| of_azure("etcd-backup", &secret(keys));
        let account = |key: Option<&str>| Provider::Azure { account: "a".into(), key: key.map(|key| Hidden(key.into())) };
        assert_eq!(azure(&[("storage-account", "a\n"), ("storage-key", "k\n")]).unwrap(), account(Some("k")));
        assert_eq!(azure(&[("storage-account", "a")]).unwrap(), account(None));

        let google = |keys: &[(&str, &str)]| of_google("etcd-backup", &secret(keys));
        let key = |key| Provider::Google(Some(key));
        assert_eq!(google(&[("access-token", "t\n")]).unwrap(), key(GoogleKey::Token(Hidden("t".into()))));
        assert_eq!(google(&[("credentials.json", "{}")]).unwrap(), key(GoogleKey::ServiceAccount(Hidden("{}".into()))));

        let bad = [
            (aws(&[]), "spec.s3.awsSecret"),
            (aws(&[("credentials", "[default]\n")]), "spec.s3.awsSecret"),
            (aws(&[("credentials", "[default]\naws_access_key_id = AKIA")]), "spec.s3.awsSecret"),
            (azure(&[("storage-key", "k")]), "spec.abs.absSecret"),
            (google(&[]), "spec.gcs.gcpSecret"),
            (google(&[("access-token", "t"), ("credentials.json", "{}")]), "spec.gcs.gcpSecret"),
        ];
        for (provider, field) in bad {
            let (reason, why) = provider.unwrap_err();
            assert_eq!(reason, "StoreDenied");
            assert!(why.starts_with(&format!("{field}: Secret etcd-backup ")), "{why}");
        }
    }
}
