//! An upgrade must not restart a member that an earlier release adopted.

use std::fs;
use std::path::Path;

use etcd_operator_api::member::EtcdMember;
use etcd_operator_node::kubeadm::Manifest;

use crate::args::{AgentArgs, agent_dir};
use crate::member::manifest::kubeadm::{KubeadmPod, apply, is_running};

#[test]
fn an_adopted_member_keeps_its_digests_and_its_manifest() {
    ["format-2", "format-3", "release-0.4.0", "release-0.5.0"].into_iter().for_each(assert_kept);
}

fn assert_kept(format: &str) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/fixtures").join(format);
    let fixture = |name: &str| fs::read_to_string(dir.join(name)).unwrap();
    let root = tempfile::tempdir().unwrap();
    let (namespace, host_root) = ("kube-system".into(), root.path().into());
    let args = AgentArgs { namespace, host_root, ..AgentArgs::default() };
    let (paths, file) = (args.paths("kube-etcd"), args.static_pods().join("etcd-kube-etcd.yaml"));
    let released = fixture("manifests/etcd-kube-etcd.yaml");
    for (path, content) in [
        (&file, released.as_str()),
        (&agent_dir(&paths).join("manifest.yaml"), &released),
        (&paths.state(), &fixture("documents/state.adopted.json")),
        (&paths.kubeadm_flag(), ""),
    ] {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    let member: EtcdMember =
        serde_json::from_str(&fixture("documents/etcdmembers.adopted.json")).unwrap();
    let seat = member.spec.seat.unwrap();
    let reported = member.status.unwrap().kubeadm.unwrap().manifest.unwrap();

    for name in ["manifests/etcd.yaml", "kubeadm-etcd.yaml"] {
        let pod = KubeadmPod::of(&Manifest::parse(fixture(name)).unwrap());
        assert_eq!(pod.digest(), reported.digest, "{format}/{name}");
        assert!(is_running(&args, "kube-etcd", &seat, &pod).unwrap(), "{format}/{name}");
        apply(&args, "kube-etcd", &seat, &pod, true).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), released, "{format}/{name}");
    }
}
