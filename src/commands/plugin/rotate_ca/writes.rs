//! All that the command writes. Each write can be repeated, in case its response was lost.

use etcd_operator_api::cluster::NEW_CA;
use etcd_operator_api::{EtcdBackup, EtcdBackupSpec, EtcdCluster};
use etcd_operator_plan::lifecycle::api_server_restart::Pause;
use etcd_operator_types::names::OVERRULE;
use etcd_operator_types::{HoldReason, Timestamp};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use super::state::State;
use super::step::Key;
use crate::error::KubectlError;
use crate::format::name_suffix;
use crate::session::Session;

/// kubeadm's copy of the control plane's certificates for new nodes, in `kube-system`.
pub(super) const KUBEADM_CERTS: &str = "kubeadm-certs";
/// Ends the ID of a request that has set the override, so that a later run removes only that one.
const WITH_PAUSE: &str = "-with-pause";
const NOT_FOUND: u16 = 404;
const CONFLICT: u16 = 409;

/// The ID of one replacement. It also names the backup at its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Request(pub(super) String);

impl Request {
    pub(super) fn new(now: Timestamp, pause: Pause) -> Self {
        let suffix = if pause == Pause::Allowed { WITH_PAUSE } else { "" };
        Self(format!("new-ca-{}{suffix}", name_suffix(now)))
    }

    /// The request's annotations with their values.
    fn annotations(&self) -> Vec<(&'static str, String)> {
        let mut all = vec![(NEW_CA, self.0.clone())];
        if self.0.ends_with(WITH_PAUSE) {
            all.push((OVERRULE, HoldReason::ToleranceTooLow.to_string()));
        }
        all
    }
}

/// Sends the writes, for good or as a trial.
pub(super) struct Writer<'a> {
    session: &'a Session,
    state: &'a State,
    is_trial: bool,
}

/// Fails if the user may not make one of the writes, or admission refuses it.
pub(super) async fn try_all(
    session: &Session,
    state: &State,
    request: &Request,
) -> Result<(), KubectlError> {
    let writer = Writer { session, state, is_trial: true };
    writer.begin(request).await?;
    writer.edit(&String::from_utf8_lossy(state.bundle()), Key::Empty).await?;
    writer.create_backup(request).await
}

impl<'a> Writer<'a> {
    pub(super) fn new(session: &'a Session, state: &'a State) -> Self {
        Self { session, state, is_trial: false }
    }

    pub(super) async fn begin(&self, request: &Request) -> Result<(), KubectlError> {
        self.delete_kubeadm_certs().await?;
        let annotations = Value::from_iter(request.annotations());
        self.annotate(&annotations).await
    }

    pub(super) async fn edit(&self, bundle: &str, key: Key) -> Result<(), KubectlError> {
        let certificates = ByteString(bundle.as_bytes().to_vec());
        // A Secret of the type kubernetes.io/tls must have both entries.
        let data = match key {
            Key::Keep => json!({"tls.crt": certificates}),
            Key::Empty => json!({"tls.crt": certificates, "tls.key": ""}),
        };
        let secret = &self.state.secret;
        let patch =
            json!({"metadata": {"resourceVersion": secret.resource_version()}, "data": data});
        let api = self.session.api::<Secret>();
        let patched = api.patch(&secret.name_any(), &self.params(), &Patch::Merge(patch)).await;
        self.unless(CONFLICT, "secrets", patched)
    }

    /// The annotation goes last, because without it no later run would make up for a missing write.
    pub(super) async fn finish(&self, request: &Request) -> Result<(), KubectlError> {
        self.delete_kubeadm_certs().await?;
        self.create_backup(request).await?;
        let names = request.annotations().into_iter().map(|(name, _)| (name, Value::Null));
        self.annotate(&Value::from_iter(names)).await
    }

    async fn annotate(&self, annotations: &Value) -> Result<(), KubectlError> {
        let cluster = &self.state.cluster;
        let version = cluster.resource_version();
        let patch = json!({"metadata": {"resourceVersion": version, "annotations": annotations}});
        let api = self.session.api::<EtcdCluster>();
        let patched = api.patch(&cluster.name_any(), &self.params(), &Patch::Merge(patch)).await;
        self.unless(CONFLICT, "etcdclusters", patched)
    }

    async fn delete_kubeadm_certs(&self) -> Result<(), KubectlError> {
        let api = Api::<Secret>::namespaced(self.session.client(), "kube-system");
        let params = DeleteParams { dry_run: self.is_trial, ..DeleteParams::default() };
        self.unless(NOT_FOUND, "secrets", api.delete(KUBEADM_CERTS, &params).await)
    }

    async fn create_backup(&self, request: &Request) -> Result<(), KubectlError> {
        let spec = json!({"clusterName": self.state.cluster.name_any()});
        let backup = EtcdBackup::new(&request.0, serde_json::from_value::<EtcdBackupSpec>(spec)?);
        let params = PostParams { dry_run: self.is_trial, ..PostParams::default() };
        let created = self.session.api::<EtcdBackup>().create(&params, &backup).await;
        self.unless(CONFLICT, "etcdbackups", created)
    }

    fn params(&self) -> PatchParams {
        PatchParams { dry_run: self.is_trial, ..PatchParams::default() }
    }

    /// The status `harmless` is no failure. After a conflict, the next poll chooses the step again.
    fn unless<T>(
        &self,
        harmless: u16,
        resource: &str,
        result: kube::Result<T>,
    ) -> Result<(), KubectlError> {
        match result {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(status)) if status.code == harmless => Ok(()),
            Err(error) => Err(self.session.explain(resource, error)),
        }
    }
}
