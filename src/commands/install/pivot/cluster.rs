//! The EtcdCluster that the command creates, updates, pauses or deletes.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_operator_api::cluster::{
    CaRef, EtcdCluster, EtcdClusterSpec, MemberRole, SelfHosted, StopBoot, TlsPolicy,
    default_version,
};
use etcd_operator_api::growth::GROWS_FROM;
use etcd_operator_api::member::{EtcdMember, Role};
use etcd_operator_client::installation::kubeadm::KubeadmEtcd;
use etcd_operator_client::retry::ApiFailure;
use etcd_operator_command::api_error::describe;
use etcd_operator_command::progress::Follower;
use etcd_operator_types::names::CLUSTER_LABEL;
use etcd_operator_types::url::canonical;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use super::args::PivotArgs;
use super::error::PivotError;
use super::first_node::LocalBoot;
use super::outcome::{Outcome, is_boot_stopped};
use crate::backup_keys::{BackupKeys, NO_RECIPIENT};
use crate::boot_stopper::is_boot_removed;
use crate::retry::{self, Creation, retried};

/// How long the controller may take to observe `holdBootRemoval`.
const HOLD_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of members without `--size`, with another installer than kubeadm.
const DEFAULT_SIZE: i32 = 3;

/// Why the API does not know the kind EtcdCluster.
pub(super) const NOT_INSTALLED: &str = "the operator is not installed; add --image with the \
    operator's image, or run `etcd-operator install` first";

/// The result of writing the request.
pub(super) struct Requested {
    /// The first generation of the EtcdCluster whose status belongs to this run.
    pub(super) generation: i64,
    /// Whether an earlier pivot had removed boot etcd.
    pub(super) was_pivoted: bool,
}

/// Creates the EtcdCluster, or updates an existing one.
pub(super) async fn create_or_update(
    api: &Api<EtcdCluster>,
    args: &PivotArgs,
    local: Option<&LocalBoot>,
) -> Result<Requested, PivotError> {
    let name = &args.name;
    if let Some(found) = retried(|| api.get_opt(name)).await.map_err(api_error)? {
        let generation = update(api, args, &found).await?;
        return Ok(Requested { generation, was_pivoted: is_boot_removed(&found) });
    }
    if args.abort {
        return Err(PivotError::Refused(format!("there is no EtcdCluster {name} to abort")));
    }
    let Some(endpoint) = args.boot_endpoint.as_ref().or(local.map(|local| &local.endpoint)) else {
        return Err(PivotError::Usage(format!(
            "--boot-endpoint is required because EtcdCluster {name} does not exist yet, unless this \
             runs as root on the node where `etcd-operator boot` has run"
        )));
    };
    if args.keys.lacks_recipient() {
        return Err(PivotError::Usage(NO_RECIPIENT.into()));
    }
    let mut cluster = new_cluster(args, endpoint, local.and_then(|local| local.version.clone()));
    // kubeadm's other nodes can join only after the pivot.
    if args.size.is_none()
        && KubeadmEtcd::read(&api.clone().into_client()).await == Some(KubeadmEtcd::OfBoot)
    {
        cluster.spec.size = 1;
        cluster.annotations_mut().insert(GROWS_FROM.to_owned(), "1".to_owned());
    }
    let generation = match retry::create(api, &cluster, asks_to_stop).await.map_err(api_error)? {
        Creation::Found(found) => update(api, args, &found).await?,
        Creation::Created(created) => created.metadata.generation.unwrap_or(0),
    };
    Ok(Requested { generation, was_pivoted: false })
}

async fn update(
    api: &Api<EtcdCluster>,
    args: &PivotArgs,
    found: &EtcdCluster,
) -> Result<i64, PivotError> {
    let new_endpoint = check_existing(args, found)?;
    if args.keys.lacks_recipient() && found.spec.backup_encryption.is_none() {
        return Err(PivotError::Usage(NO_RECIPIENT.into()));
    }
    if is_boot_removed(found) {
        // After a restore the status is stale. Setting this field has no effect once boot etcd is
        // removed, but the new generation makes the controller write a fresh status.
        set_hold(api, &args.name).await.map_err(api_error)?;
    }
    let mut spec = keys(args).spec_patch();
    spec.extend(args.backup.spec().map(|wanted| ("defaultBackup".into(), json!(wanted))));
    // Resume after a timeout or a check.
    let mut hosted =
        json!({"holdBootRemoval": false, "preflightOnly": args.check, "abort": args.abort});
    if let Some(fields) = hosted.as_object_mut() {
        fields.extend(stop_boot(args).map(|stop| ("stopBoot".to_owned(), json!(stop))));
        fields.extend(
            new_endpoint.map(|endpoint| ("bootMemberClientEndpoint".to_owned(), json!(endpoint))),
        );
    }
    spec.insert("selfHosted".into(), hosted);
    // `--size` equals `spec.size` here, and makes that size the user's choice.
    let fields = match args.size {
        Some(_) => json!({"metadata": {"annotations": {GROWS_FROM: null}}, "spec": spec}),
        None => json!({"spec": spec}),
    };
    let resumes_pivot = !args.abort && !is_boot_removed(found);
    let patched = if resumes_pivot {
        retry::resume(api, found, &fields, asks_to_stop).await
    } else {
        retry::merge(api, &args.name, &fields).await
    };
    Ok(patched.map_err(api_error)?.metadata.generation.unwrap_or(0))
}

/// Whether the spec pauses or aborts the pivot.
fn asks_to_stop(spec: &EtcdClusterSpec) -> bool {
    spec.self_hosted.as_ref().is_some_and(|hosted| hosted.hold_boot_removal || hosted.abort)
}

async fn set_hold(api: &Api<EtcdCluster>, name: &str) -> kube::Result<EtcdCluster> {
    retry::merge(api, name, &json!({"spec": {"selfHosted": {"holdBootRemoval": true}}})).await
}

/// Checks that the flags fit the existing EtcdCluster. Returns the boot endpoint if it is to be
/// changed.
fn check_existing<'a>(
    args: &'a PivotArgs,
    found: &EtcdCluster,
) -> Result<Option<&'a String>, PivotError> {
    let Some(hosted) = &found.spec.self_hosted else {
        return Err(PivotError::Refused(format!(
            "EtcdCluster {} exists without spec.selfHosted, so it is not this cluster's datastore",
            args.name
        )));
    };
    let new_endpoint = args
        .boot_endpoint
        .as_ref()
        .filter(|endpoint| canonical(endpoint) != canonical(&hosted.boot_member_client_endpoint));
    let is_removed = is_boot_removed(found);
    if let Some(endpoint) = new_endpoint
        && !(is_removed && args.restored)
    {
        let remedy = if is_removed {
            "; if all members were lost and a backup was restored into this boot etcd, add \
             --restored"
        } else {
            "; use that endpoint; or delete the EtcdCluster, after --abort if a member has joined"
        };
        return Err(PivotError::Refused(format!(
            "EtcdCluster {} exists with boot endpoint {}, not {endpoint}{remedy}",
            args.name, hosted.boot_member_client_endpoint
        )));
    }
    check_flags_match(args, &found.spec)?;
    if args.check && !hosted.preflight_only {
        return Err(PivotError::Refused(format!(
            "EtcdCluster {} already exists, and --check needs to create its own; run `kubectl -n \
             {} get etcd {}` instead",
            args.name, args.namespace, args.name
        )));
    }
    Ok(new_endpoint)
}

fn keys(args: &PivotArgs) -> BackupKeys {
    if args.check { args.keys.for_check() } else { args.keys.clone() }
}

fn stop_boot(args: &PivotArgs) -> Option<StopBoot> {
    args.boot_command.as_ref().map(|_| StopBoot::Command)
}

/// A flag that differs from the existing EtcdCluster must not be ignored silently.
fn check_flags_match(args: &PivotArgs, spec: &EtcdClusterSpec) -> Result<(), PivotError> {
    let differs = |flag: &str, field: &str, has: &str, wanted: Value| {
        Err(PivotError::Refused(format!(
            "EtcdCluster {name} exists with spec.{field} {has:?}, so {flag} has no effect; omit \
             it, or change the object: kubectl -n {namespace} patch etcd {name} --type=merge -p \
             '{patch}'",
            name = args.name,
            namespace = args.namespace,
            patch = json!({"spec": {field: wanted}}),
        )))
    };
    if let Some(size) = args.size.filter(|size| *size != spec.size) {
        return differs("--size", "size", &spec.size.to_string(), json!(size));
    }
    let version = args.etcd_version.as_deref().map(|version| version.trim_start_matches('v'));
    if let Some(version) = version.filter(|version| *version != spec.plain_version()) {
        return differs("--etcd-version", "version", &spec.version, json!(version));
    }
    if let Some(repository) = args.repository.as_ref().filter(|given| **given != spec.repository) {
        return differs("--etcd-repository", "repository", &spec.repository, json!(repository));
    }
    match &args.ca_secret {
        Some(secret) if secret != spec.ca_secret() => Err(PivotError::Refused(format!(
            "EtcdCluster {} exists with CA Secret {:?}, which cannot be changed, so --ca-secret \
             has no effect; omit it",
            args.name,
            spec.ca_secret()
        ))),
        _ => Ok(()),
    }
}

/// The EtcdMembers of the cluster.
pub(super) async fn members(
    api: &Api<EtcdMember>,
    cluster: &str,
) -> Result<Vec<EtcdMember>, PivotError> {
    let selector = ListParams::default().labels(&format!("{CLUSTER_LABEL}={cluster}"));
    Ok(retried(|| api.list(&selector)).await.map_err(api_error)?.items)
}

/// The node, name, result and message of a preflight check.
pub(super) type CheckResult = [String; 4];

/// The preflight checks that the agents reported.
pub(super) async fn checks(
    api: &Api<EtcdMember>,
    cluster: &str,
) -> Result<Vec<CheckResult>, PivotError> {
    let mut results = BTreeSet::new();
    for EtcdMember { spec, status, .. } in members(api, cluster).await? {
        let Some(preflight) = status.and_then(|status| status.preflight) else { continue };
        for check in preflight.checks {
            let result = if check.ok { "ok" } else { "FAILED" };
            results.insert([spec.node_name.clone(), check.name, result.into(), check.message]);
        }
    }
    Ok(Vec::from_iter(results))
}

fn new_cluster(args: &PivotArgs, endpoint: &str, boot_version: Option<String>) -> EtcdCluster {
    let hosted = SelfHosted {
        boot_member_client_endpoint: endpoint.to_owned(),
        preflight_only: args.check,
        stop_boot: stop_boot(args),
        ..SelfHosted::default()
    };
    let ca = args.ca_secret.clone().map(|secret_name| CaRef { secret_name });
    let spec = EtcdClusterSpec {
        size: args.size.unwrap_or(DEFAULT_SIZE),
        version: args.etcd_version.clone().or(boot_version).unwrap_or_else(default_version),
        repository: args.repository.clone().unwrap_or_default(),
        self_hosted: Some(hosted),
        default_backup: args.backup.spec(),
        tls: ca.map(|ca| TlsPolicy { ca: Some(ca), static_: None }),
        ..keys(args).new_spec()
    };
    EtcdCluster::new(&args.name, spec)
}

/// After a check, deletes the EtcdCluster and those EtcdMembers that run no member.
pub(super) async fn delete_after_check(
    clusters: &Api<EtcdCluster>,
    api: &Api<EtcdMember>,
    cluster: &str,
) -> Result<(), PivotError> {
    retry::delete_by_name(clusters, cluster).await.map_err(api_error)?;
    for member in
        members(api, cluster).await?.iter().filter(|member| member.spec.role != Role::Member)
    {
        retry::delete(api, member).await.map_err(api_error)?;
    }
    Ok(())
}

/// After a timeout: keeps boot etcd until the command is run again. A removal that has started
/// continues, and so does a pivot with two voters, which tolerate no failure.
pub(super) async fn hold(api: &Api<EtcdCluster>, name: &str, waiting_for: String) -> Outcome {
    let mut cluster = match set_hold(api, name).await {
        Ok(cluster) => cluster,
        Err(error) => return Outcome::TimedOutUnknown { why: error.to_string(), waiting_for },
    };
    let generation = cluster.metadata.generation;
    let mut follower = Follower::new(HOLD_TIMEOUT);
    loop {
        if is_boot_stopped(&cluster) {
            return Outcome::TimedOutBootStopped { waiting_for };
        }
        let is_observed =
            cluster.status.as_ref().map(|status| status.observed_generation) >= generation;
        if !is_one_of_two_voters(&cluster) && (is_observed || follower.has_timed_out()) {
            return Outcome::TimedOutBootMember { waiting_for };
        }
        if is_one_of_two_voters(&cluster) && follower.has_timed_out() {
            let why = "the controller does not pause at two voters".to_owned();
            return Outcome::TimedOutUnknown { why, waiting_for };
        }
        follower.pause().await;
        cluster = api.get(name).await.unwrap_or(cluster);
    }
}

/// Whether a single new member votes alongside boot etcd.
fn is_one_of_two_voters(cluster: &EtcdCluster) -> bool {
    let status = cluster.status.clone().unwrap_or_default();
    cluster.spec.size == 1
        && status.member_states.iter().filter(|member| member.role != MemberRole::Learner).count()
            == 2
}

pub(super) fn api_error(error: kube::Error) -> PivotError {
    let is_transient = ApiFailure::of(&error).is_transient();
    match error {
        kube::Error::Api(status) if status.code == 404 => {
            PivotError::Refused(format!("{}: {NOT_INSTALLED}", status.message))
        }
        // Rejected credentials (401) say nothing about the pivot either.
        kube::Error::Api(status) if is_transient || status.code == 401 => {
            PivotError::Api(status.message)
        }
        kube::Error::Api(status) => PivotError::Refused(status.message),
        other => PivotError::Api(describe(&other)),
    }
}

#[cfg(test)]
mod tests {
    use kube::Client;

    use super::*;

    #[tokio::test]
    async fn if_the_hold_cannot_be_set_the_outcome_is_unknown() {
        etcd_operator_tls::install_provider();
        let not_listening = tokio::net::TcpSocket::new_v4().unwrap();
        not_listening.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let url = format!("http://{}", not_listening.local_addr().unwrap());
        let api = Api::namespaced(
            Client::try_from(kube::Config::new(url.parse().unwrap())).unwrap(),
            "kube-system",
        );
        let outcome = hold(&api, "kube-etcd", "the gate".into()).await;
        assert!(matches!(outcome, Outcome::TimedOutUnknown { .. }), "{outcome:?}");
        assert_eq!(outcome.exit_code(), 1);
    }
}
