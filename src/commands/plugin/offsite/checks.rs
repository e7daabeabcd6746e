//! Finds out, before any change, whether the controller could write the planned backup.

use etcd_operator_api::EtcdCluster;
use etcd_operator_backup::{self as backup, Address, Listing, Manifest, Provider};
use etcd_operator_client::stores::configure_planned_bucket;
use etcd_operator_command::output::errln;
use etcd_operator_types::names::DEFAULT_BACKUP_SECRET;
use k8s_openapi::api::authorization::v1::SubjectAccessReview;
use kube::api::PostParams;
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::destination::Destination;
use super::existing::Existing;
use super::plan::Plan;
use super::refusal::Refusal;
use crate::error::KubectlError;
use crate::lease::{self, Leadership};
use crate::session::Session;
use crate::settings::allowed_locations;
use crate::status::survival::host_in_cluster;

const SERVICE_ACCOUNT: &str = "etcd-operator-controller";

/// What the checks have found out.
pub(super) struct Checked {
    /// The bucket as the controller will see it.
    pub(super) bucket: backup::Bucket,
    /// The number of snapshots under the prefix that are not encrypted.
    pub(super) plain_snapshots: usize,
}

pub(super) async fn run(
    session: &Session,
    existing: &Existing,
    destination: &Destination,
    plan: &Plan<'_>,
) -> Result<Checked, KubectlError> {
    if let Some(host) = host_in_cluster(&existing.cluster, &destination.spec) {
        return Err(Refusal::NotOffsite(host).into());
    }
    let allowed = allowed_locations(session, &session.namespace).await?;
    let secrets = session.api();
    let bucket =
        configure_planned_bucket(&secrets, &plan.secret, &destination.spec, &allowed).await;
    let bucket = bucket.map_err(Refusal::from)?;
    check_controller(session, &existing.secret_name).await?;
    crate::upgrade::check_finished(session, &existing.cluster.name_any()).await?;
    let listing = check_bucket(&bucket, destination, existing).await?;
    let plain = listing.backups.iter().filter(|backup| !backup.name.is_encrypted);
    Ok(Checked { bucket, plain_snapshots: plain.count() })
}

async fn check_controller(session: &Session, secret: &str) -> Result<(), KubectlError> {
    if lease::leadership(session).await? != Leadership::Held {
        return Err(KubectlError::NoController);
    }
    if secret == DEFAULT_BACKUP_SECRET {
        return Ok(());
    }
    let namespace = &session.namespace;
    let question: SubjectAccessReview = serde_json::from_value(json!({"spec": {
        "user": format!("system:serviceaccount:{namespace}:{SERVICE_ACCOUNT}"),
        "groups": ["system:serviceaccounts", format!("system:serviceaccounts:{namespace}")],
        "resourceAttributes":
            {"verb": "get", "resource": "secrets", "namespace": namespace, "name": secret},
    }}))?;
    let answer = Api::all(session.client()).create(&PostParams::default(), &question).await;
    // A user may lack the permission to ask. The backup's status then tells.
    match answer.ok().and_then(|review| review.status) {
        Some(status) if !status.allowed => Err(Refusal::SecretForbidden(secret.to_owned()).into()),
        Some(_) | None => Ok(()),
    }
}

/// Returns what the prefix has, as far as this machine can see. Without credentials it sends no
/// request: the library would use this machine's identity, which says nothing about the controller's.
async fn check_bucket(
    bucket: &backup::Bucket,
    destination: &Destination,
    existing: &Existing,
) -> Result<Listing, Refusal> {
    let address = Address::from(bucket).to_string();
    let failed = |source| Refusal::Store { address: address.clone(), source };
    let mut readers = [Some(bucket), destination.local.as_ref()].into_iter().flatten();
    let Some(reader) = readers.find(|bucket| has_credentials(bucket)) else {
        errln!("Not checking {address} from here, because only the controller has access.");
        return Ok(Listing::default());
    };
    errln!("Checking {address} ...");
    let store = reader.store().map_err(failed)?.newest_only();
    let listing = store.list().await.map_err(failed)?;
    let newest = listing.newest().map(|backup| &backup.manifest);
    if let Some(foreign) = newest.filter(|manifest| !is_of(&existing.cluster, manifest)) {
        let taken = foreign.taken.strftime("%F %R UTC").to_string();
        return Err(Refusal::ForeignPrefix { address, taken });
    }
    if has_credentials(bucket) {
        bucket.test_access().await.map_err(failed)?;
    }
    Ok(listing)
}

fn has_credentials(bucket: &backup::Bucket) -> bool {
    match &bucket.provider {
        Provider::S3 { credentials, .. } => credentials.is_some(),
        Provider::Azure { key, .. } => key.is_some(),
        Provider::Google(key) => key.is_some(),
    }
}

/// Many clusters share an ID of etcd, so that counts only for a backup of `snapshot save`, which
/// knows no EtcdCluster.
fn is_of(cluster: &EtcdCluster, manifest: &Manifest) -> bool {
    if manifest.cluster_uid.is_empty() {
        let id = cluster.status.as_ref().and_then(|status| status.cluster_id.as_ref());
        return id == Some(&manifest.cluster_id);
    }
    cluster.uid().as_ref() == Some(&manifest.cluster_uid)
}
