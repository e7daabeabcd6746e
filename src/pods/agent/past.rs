//! The first container of the pod that shows the past. It writes the database of a temporary etcd
//! and the files of a temporary API server, and prints what they have.

use std::path::Path;
use std::time::Duration;

use etcd_operator_backup::history::{Moment, Staged, TimeZone, until_recorded};
use etcd_operator_backup::{Bucket, DiskReserve, Identities, Location, Store};
use etcd_operator_client::clock;
use etcd_operator_etcd::client::{EtcdClient, Tls};
use etcd_operator_node::contract::{Order, Paths};
use etcd_operator_node::host::has_address;
use etcd_operator_node::{files, proc};
use etcd_operator_past::pod::{Prepared, Request, Source};
use etcd_operator_past::{Answer, Question, write_database, write_past};
use etcd_operator_types::Bytes;

use crate::args::AgentArgs;
use crate::host::endpoint;

/// The user of the temporary API server may only read, and ask for its own permissions, as clients
/// such as k9s do first.
const POLICY: &str = r#"{"apiVersion":"abac.authorization.kubernetes.io/v1beta1","kind":"Policy","spec":{"user":"past","namespace":"*","resource":"*","apiGroup":"*","nonResourcePath":"*","readonly":true}}
{"apiVersion":"abac.authorization.kubernetes.io/v1beta1","kind":"Policy","spec":{"user":"past","resource":"selfsubjectaccessreviews","apiGroup":"authorization.k8s.io"}}
"#;
/// The memory that an API server and an etcd need for a small cluster.
const LEAST_MEMORY: u64 = 768 << 20;
/// The memory that they need for a few objects.
const LEAST_FOR_VERSIONS: u64 = 384 << 20;
const LOOPBACK_TIMEOUT: Duration = Duration::from_secs(10);

/// Why the past cannot be shown.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum PastError {
    #[error("the plugin and the operator have different versions: {0}")]
    Request(#[source] serde_json::Error),
    #[error("the request has no bucket")]
    NoBucket,
    #[error("this node has no member")]
    NoMember,
    #[error("no client certificate: {0}")]
    NoCertificate(#[source] std::io::Error),
    #[error(
        "the node has {has} of memory available, and {needs} are needed; free memory on \
         it, and try again"
    )]
    NoMemory { has: Bytes, needs: Bytes },
    #[error("the recording is not current: {0}")]
    NotCurrent(#[source] etcd_operator_backup::Error),
    #[error(transparent)]
    Backup(#[from] etcd_operator_backup::Error),
    #[error(transparent)]
    Fold(#[from] etcd_operator_backup::history::FoldError),
    #[error(transparent)]
    Etcd(#[from] etcd_operator_etcd::error::EtcdError),
    #[error(transparent)]
    Order(#[from] files::ReadError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Certificate(#[from] rcgen::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

type Result<T> = std::result::Result<T, PastError>;

/// Carries out a [`Request`] in JSON.
///
/// # Errors
/// When its source cannot be read, or the node lacks memory or disk space.
pub async fn prepare_past(agent: &AgentArgs, request: &str) -> Result<()> {
    let request: Request = serde_json::from_str(request).map_err(PastError::Request)?;
    let needed = match request.question {
        Question::At(_) => LEAST_MEMORY,
        Question::Changes(_) | Question::Undo(..) => LEAST_FOR_VERSIONS,
        Question::Summary(..) => 0,
    };
    check_memory(proc::available_memory(), needed)?;
    let dir = &request.dir;
    let paths = agent.paths(&request.cluster);
    let database = dir.join("etcd/member/snap/db");
    std::fs::create_dir_all(dir.join("etcd/member/snap"))?;
    // The files last only as long as the pod, like those of a restore.
    let percent = agent.backup_reserve.min(DiskReserve::EVICTION_PERCENT);
    let space = &DiskReserve::new(dir.clone(), percent);
    let (keys, bucket) = receive_secrets(request.sealed_identity.as_deref()).await?;
    let bucket = || bucket.as_ref().ok_or(PastError::NoBucket);
    let of_file = async |file: Location| -> Result<Answer> {
        let staged = Staged::of_file(&file, &keys, &database, space).await?;
        Ok(write_database(staged, request.question.clone(), &database).await?)
    };
    let of_member = async || -> Result<Answer> {
        let etcd = connect_to_member(&paths).await?;
        let staged = Staged::of_member(&etcd, &database, space).await?;
        Ok(write_database(staged, request.question.clone(), &database).await?)
    };
    let asked = clock::now();
    let of_store = async |store: Store| -> Result<Answer> {
        let store = store.with_history(request.history.clone());
        let mut answer = write_past(&store, &request.question, &database, space).await?;
        answer.history = answer.history.or_else(|| request.history.clone());
        // A snapshot that was taken meanwhile is ahead of the segments, which is no gap.
        answer.former_history.take_if(|former| !former.is_abandoned && former.time >= asked);
        Ok(answer)
    };
    let answer = match &request.source {
        Source::Recording(name) => {
            let open = async {
                let store = Store::directory(&paths.backups().join(name))?.with_keys(keys.clone());
                until_current(&store, &request.question).await.map(|()| store)
            };
            match open.await {
                Ok(store) => of_store(store).await?,
                Err(_) if request.may_use_member => of_member().await?,
                Err(error) => return Err(error),
            }
        }
        Source::Bucket { is_current } => {
            let store = bucket()?.store()?.with_keys(keys.clone());
            if *is_current {
                until_current(&store, &request.question).await?;
            }
            of_store(store).await?
        }
        Source::Object(file) => of_file(Location::of_object(bucket()?, file)?).await?,
        Source::File(file) => of_file(Location::of_path(file)?).await?,
        Source::Member => of_member().await?,
    };
    let serving = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let certificate = serving.cert.pem();
    for (name, content) in [
        ("tls.crt", certificate.as_str()),
        ("tls.key", &serving.signing_key.serialize_pem()),
        ("client.crt", &request.client_certificate),
        ("policy.json", POLICY),
    ] {
        std::fs::write(dir.join(name), content)?;
    }
    println!("{}", serde_json::to_string(&Prepared { answer, certificate })?);
    Ok(())
}

/// If this pod lacks the member's address, either the node has a new one and the member serves on
/// loopback, or the pod has a network of its own, on whose loopback nothing listens.
async fn connect_to_member(paths: &Paths) -> Result<EtcdClient> {
    let order = files::read::<Order>(&paths.order())?.ok_or(PastError::NoMember)?;
    let tls = Tls::read(&paths.pki()).map_err(PastError::NoCertificate)?;
    let url_on_node = endpoint::of_member(&order.etcd, paths, has_address);
    if url_on_node != order.etcd.client_url {
        let on_loopback = EtcdClient::new(&url_on_node, &tls).await?;
        if on_loopback.revision(LOOPBACK_TIMEOUT).await.is_ok() {
            return Ok(on_loopback);
        }
    }
    Ok(EtcdClient::new(&order.etcd.client_url, &tls).await?)
}

/// Prints a new public key, and waits for the secrets, which the plugin encrypts to it. So
/// neither the pod nor etcd holds them in the clear.
async fn receive_secrets(file: Option<&Path>) -> Result<(Identities, Option<Bucket>)> {
    let Some(file) = file else { return Ok(Default::default()) };
    let own = Identities::generate();
    println!("{}", own.recipients().concat());
    loop {
        match std::fs::read_to_string(file)? {
            sealed if sealed.is_empty() => clock::sleep(Duration::from_millis(100)).await,
            sealed => {
                let mut lines = sealed.lines();
                let keys = own.unseal(lines.next().unwrap_or_default())?;
                return Ok((
                    keys,
                    lines.next().map(|line| Bucket::unseal(&own, line)).transpose()?,
                ));
            }
        }
    }
}

/// Checks the node's available memory. The scheduler cannot, because the control plane's pods
/// request almost none.
fn check_memory(available: Option<u64>, needed: u64) -> Result<()> {
    match available.filter(|bytes| *bytes < needed) {
        Some(bytes) => Err(PastError::NoMemory { has: Bytes(bytes), needs: Bytes(needed) }),
        None => Ok(()),
    }
}

/// Waits until the backup has recorded the wanted moment, because the accident may be seconds old.
async fn until_current(store: &Store, question: &Question) -> Result<()> {
    let needed = match question.moment() {
        Moment::Latest => Moment::Time(clock::now()),
        moment => moment,
    };
    let recorded = until_recorded(store, needed, &TimeZone::UTC).await;
    recorded.map_err(PastError::NotCurrent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_with_little_available_memory_is_refused() {
        let check = |bytes| check_memory(Some(bytes), LEAST_MEMORY);
        assert!(check(LEAST_MEMORY).is_ok());
        assert!(check(100 << 20).unwrap_err().to_string().contains("has 100.0 MiB"));
    }
}
