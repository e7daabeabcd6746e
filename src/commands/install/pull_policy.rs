//! Finds out before an installation whether the kubelets may use an image that was loaded on them.

use etcd_operator_client::installation::image;
use etcd_operator_types::json::text;
use k8s_openapi::api::core::v1::Pod;
use kube::api::PostParams;
use kube::{Api, Client};
use serde_json::{Value, json};

use super::desired::Desired;
use super::error::InstallError;
use super::names::{CONTROLLER, DEFAULT_NAMESPACE};
use super::retry::retried;

/// Refuses an image that is in no registry, if admission forces a pull. Admission changes pods and
/// not their Deployment, so the dry run of the manifests does not show that.
pub(crate) async fn check(
    client: &Client,
    desired: &Desired,
    manifests: &[Value],
) -> Result<(), InstallError> {
    if !image::is_in_no_registry(&desired.image) {
        return Ok(());
    }
    // If the trial pod is refused, the policy is unknown. The wait for the real pods then reports a
    // refusal or a failed pull.
    match admitted_policy(client, &desired.namespace, manifests).await.as_deref() {
        Some("Always") => Err(InstallError::Checks(vec![image::needs_registry(&desired.image)])),
        Some(_) | None => Ok(()),
    }
}

/// The pull policy that a controller's pod has after a dry run.
async fn admitted_policy(client: &Client, namespace: &str, manifests: &[Value]) -> Option<String> {
    let pod = controller_pod(manifests)?;
    let dry_run = PostParams { dry_run: true, ..PostParams::default() };
    let create_in = async |namespace| {
        let api = Api::<Pod>::namespaced(client.clone(), namespace);
        retried(|| api.create(&dry_run, &pod)).await
    };
    let admitted = match create_in(namespace).await {
        // The installation has not created its namespace yet.
        Err(kube::Error::Api(status)) if status.code == 404 => create_in(DEFAULT_NAMESPACE).await,
        result => result,
    };
    let mut containers = admitted.ok()?.spec?.containers.into_iter();
    containers.find(|container| container.name == "controller")?.image_pull_policy
}

fn controller_pod(manifests: &[Value]) -> Option<Pod> {
    let deployment = manifests.iter().find(|object| text(object, "/kind") == "Deployment")?;
    let labels = deployment.pointer("/spec/template/metadata/labels")?;
    let mut spec = deployment.pointer("/spec/template/spec")?.clone();
    // The operator's ServiceAccount may not exist yet, so the pod gets the namespace's default.
    spec.as_object_mut()?.remove("serviceAccountName");
    let metadata = json!({"name": CONTROLLER, "labels": labels});
    serde_json::from_value(json!({"metadata": metadata, "spec": spec})).ok()
}
