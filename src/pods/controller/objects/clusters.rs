//! Writes of EtcdClusters. Each fails if the object has changed since it was read.

use etcd_operator_api::cluster::Intent;
use etcd_operator_api::{EtcdCluster, EtcdClusterStatus};
use kube::ResourceExt as _;
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use super::find_named;
use crate::context::Context;
use crate::error::{Result, api_error};

/// Keeps a standalone cluster's object until its members' data is archived.
pub(crate) const FINALIZER: &str = "etcd.database.coreos.com/archive";

pub(crate) async fn get(context: &Context, name: &str) -> Result<EtcdCluster> {
    context.clusters().get(name).await.map_err(api_error("reading the EtcdCluster"))
}

pub(crate) async fn find(context: &Context, name: &str) -> Result<Option<EtcdCluster>> {
    find_named(&context.clusters(), name).await.map_err(api_error("reading the EtcdCluster"))
}

/// Writes the object's status, and returns the object as stored.
pub(crate) async fn replace_status(context: &Context, object: EtcdCluster) -> Result<EtcdCluster> {
    let written = context
        .clusters()
        .replace_status(&object.name_any(), &PostParams::default(), &object)
        .await;
    written.map_err(api_error("writing the EtcdCluster's status"))
}

pub(crate) async fn set_status(
    context: &Context,
    cluster: &EtcdCluster,
    status: EtcdClusterStatus,
) -> Result<EtcdCluster> {
    replace_status(context, EtcdCluster { status: Some(status), ..cluster.clone() }).await
}

/// Announces a disruptive step, or withdraws the announcement.
pub(crate) async fn set_intent(
    context: &Context,
    mut object: EtcdCluster,
    intent: Option<Intent>,
) -> Result<EtcdCluster> {
    object.status.get_or_insert_default().intent = intent;
    replace_status(context, object).await
}

pub(crate) fn has_finalizer(cluster: &EtcdCluster) -> bool {
    cluster.finalizers().iter().any(|finalizer| finalizer == FINALIZER)
}

pub(crate) async fn add_finalizer(context: &Context, cluster: &EtcdCluster) -> Result<()> {
    let finalizers = [cluster.finalizers(), &[FINALIZER.to_owned()]].concat();
    merge(context, cluster, json!({"metadata": {"finalizers": finalizers}})).await
}

pub(crate) async fn remove_finalizer(context: &Context, cluster: &EtcdCluster) -> Result<()> {
    let mut finalizers = cluster.finalizers().to_vec();
    finalizers.retain(|finalizer| finalizer != FINALIZER);
    merge(context, cluster, json!({"metadata": {"finalizers": finalizers}})).await
}

/// Changes these fields. This is a patch, so that the fields of a newer operator are kept.
pub(crate) async fn merge(
    context: &Context,
    cluster: &EtcdCluster,
    mut fields: Value,
) -> Result<()> {
    if let Some(fields) = fields.as_object_mut()
        && let Value::Object(metadata) = fields.entry("metadata").or_insert(json!({}))
    {
        metadata.insert("resourceVersion".into(), json!(cluster.resource_version()));
    }
    let (name, patch) = (cluster.name_any(), Patch::Merge(fields));
    let patched = context.clusters().patch(&name, &PatchParams::default(), &patch).await;
    patched.map(drop).map_err(api_error("changing the EtcdCluster"))
}
