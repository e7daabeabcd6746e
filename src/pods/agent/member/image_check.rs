//! Checks a new image on this node before a rollout, in a separate static pod whose failure affects
//! nothing. The kubelet pulls the image for that pod, and keeps it as long as the pod exists.

use etcd_operator_api::member::ProofStatus;
use etcd_operator_node::contract::{ImageCheck, StaticPod};
use k8s_openapi::api::core::v1::Pod;

use crate::args::AgentArgs;
use crate::host::static_pods::ETCD;
use crate::host::{files, helper_pod};
use crate::problem::Problem;
use crate::validate::allow_image;

/// Starts the check of `image`, or removes the pod and its result if there is none to check.
pub(crate) fn apply(args: &AgentArgs, cluster: &str, image: Option<&str>) -> Result<(), Problem> {
    let manifest = args.static_pods().join(StaticPod::ImageCheck.file_name(cluster));
    let image = image.filter(|image| check_allowed(args, image).is_ok());
    let pod = image.map(|image| pod(args, cluster, image));
    if helper_pod::apply(&manifest, &args.paths(cluster).image_check(), pod.as_ref())? {
        tracing::info!(cluster, image, "starting an image check");
    }
    Ok(())
}

/// The result for the requested image, once there is one.
pub(crate) fn status(
    args: &AgentArgs,
    cluster: &str,
    image: Option<&str>,
) -> Result<Option<ProofStatus>, Problem> {
    let Some(image) = image else { return Ok(None) };
    let status = |version, message| ProofStatus {
        image: image.to_owned(),
        version,
        message,
        reads_log: None,
    };
    if let Err(problem) = check_allowed(args, image) {
        return Ok(Some(status(String::new(), problem.message)));
    }
    let result: Option<ImageCheck> = files::read_json(&args.paths(cluster).image_check())?;
    // The file may still hold the result for an earlier image.
    Ok(result.filter(|result| result.image == image).map(|result| match result.version {
        Ok(version) => status(version, String::new()),
        Err(message) => status(String::new(), message),
    }))
}

pub(crate) fn check_allowed(args: &AgentArgs, image: &str) -> Result<(), Problem> {
    allow_image("spec.seat.prove", image, &args.allowed_image_prefixes)
}

fn pod(args: &AgentArgs, cluster: &str, image: &str) -> Pod {
    let dir = args.node_paths(cluster).dir.to_string_lossy().into_owned();
    let flags = ["prove", "--dir", &dir, "--etcd", ETCD, "--image", image];
    helper_pod::pod(
        args,
        cluster,
        &StaticPod::ImageCheck.name(cluster),
        image,
        "bin/keeper",
        &flags,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn an_image_is_checked_in_a_pod_that_is_removed_with_the_request() {
        let root = tempfile::tempdir().unwrap();
        let args = testing::args(root.path());
        std::fs::create_dir_all(&args.static_pod_path).unwrap();
        let paths = args.paths("kube-etcd");
        std::fs::create_dir_all(&paths.dir).unwrap();
        let file = args.static_pod_path.join("proof-etcd-kube-etcd.yaml");
        let reported = |image| status(&args, "kube-etcd", image).unwrap();

        apply(&args, "kube-etcd", Some("registry.example/etcd:v3.6.17")).unwrap();
        let pod: Pod = serde_json::from_str(&std::fs::read_to_string(&file).unwrap()).unwrap();
        let (labels, spec) = (pod.metadata.labels.unwrap(), pod.spec.unwrap());
        assert!(
            !labels.contains_key(crate::host::static_pods::CLUSTER_LABEL),
            "it would be counted as a member"
        );
        assert_eq!(spec.containers[0].image.as_deref(), Some("registry.example/etcd:v3.6.17"));
        assert!(spec.containers[0].command.as_ref().unwrap().contains(&"prove".to_owned()));
        assert_eq!(reported(Some("registry.example/etcd:v3.6.17")), None);

        let result =
            |version| ImageCheck { image: "registry.example/etcd:v3.6.17".into(), version };
        files::write_json(&paths.image_check(), &result(Err("no such file".into())), files::SECRET)
            .unwrap();
        assert_eq!(
            reported(Some("registry.example/etcd:v3.6.17")).unwrap().message,
            "no such file"
        );
        files::write_json(&paths.image_check(), &result(Ok("3.6.17".into())), files::SECRET)
            .unwrap();
        assert_eq!(reported(Some("registry.example/etcd:v3.6.17")).unwrap().version, "3.6.17");
        assert_eq!(
            (reported(Some("registry.example/etcd:v3.6.18")), reported(None)),
            (None, None),
            "the result applies to no other image"
        );

        // A disallowed image is not run, and does not block the rest of the spec.
        apply(&args, "kube-etcd", Some("other.example/etcd:v3.6.17")).unwrap();
        assert!(!file.exists());
        assert!(
            reported(Some("other.example/etcd:v3.6.17"))
                .unwrap()
                .message
                .contains("--allowed-image")
        );

        // A new request needs a new result.
        apply(&args, "kube-etcd", Some("registry.example/etcd:v3.6.17")).unwrap();
        assert_eq!(reported(Some("registry.example/etcd:v3.6.17")), None);
        apply(&args, "kube-etcd", None).unwrap();
        apply(&args, "kube-etcd", None).unwrap();
        assert!(!file.exists());
    }
}
