use etcd_operator_api::member::RollOut;
use etcd_operator_node::contract::KEEPER_POD;
use k8s_openapi::api::core::v1::Pod as RenderedPod;

use super::*;
use crate::stored::write_manifest;
use crate::testing;

fn rendered() -> String {
    let seat = testing::member().spec.seat.unwrap();
    let args = AgentArgs { namespace: "etcd-system".into(), ..AgentArgs::default() };
    let node = args.node_paths("kube-etcd");
    let inputs = Inputs::new(&args, "kube-etcd", &seat.pod, seat.probe_port, &node);
    let pod = render(&inputs, &digest(&inputs).unwrap(), "seed", Priority::NODE_CRITICAL);
    static_pods::encode(&pod).unwrap()
}

/// The renderer may change this text for new members. The digest in it must stay the same, or every
/// etcd restarts.
#[test]
fn the_manifest_matches_its_snapshot() {
    let expected = include_str!("snapshot.json");
    let rendered = rendered();
    if std::env::var_os("UPDATE_SNAPSHOTS").is_some() {
        std::fs::write(
            concat!(env!("CARGO_MANIFEST_DIR"), "/member/manifest/snapshot.json"),
            &rendered,
        )
        .unwrap();
        return;
    }
    assert_eq!(rendered, expected, "run with UPDATE_SNAPSHOTS=1 if the change is intended");
}

#[test]
fn the_datastore_outranks_other_clusters() {
    let priority = |port: u16| {
        let root = tempfile::tempdir().unwrap();
        let args = testing::args(root.path());
        std::fs::create_dir_all(&args.static_pod_path).unwrap();
        let mut seat = testing::member().spec.seat.unwrap();
        seat.order.client_url = format!("https://192.0.2.11:{port}");
        write_manifest(&args, "any", &seat, None, Replace::No).unwrap();
        let pod: RenderedPod =
            serde_json::from_str(&on_disk(&args, "any").unwrap().unwrap().text).unwrap();
        pod.spec.unwrap().priority.unwrap()
    };
    assert!(priority(2379) > priority(22_379));
}

#[test]
fn a_value_that_looks_like_yaml_stays_a_value() {
    let pod: RenderedPod = serde_json::from_str(&rendered()).unwrap();
    assert_eq!(pod.metadata.annotations.unwrap()["example.com/note"], "a: \"b\" # {not} [yaml]");
    assert_eq!(pod.spec.unwrap().containers.len(), 1);
}

#[test]
fn the_manifest_is_written_once_and_restored_when_edited() {
    let root = tempfile::tempdir().unwrap();
    let args = testing::args(root.path());
    std::fs::create_dir_all(&args.static_pod_path).unwrap();
    let file = args.static_pod_path.join("etcd-kube-etcd.yaml");
    let mut seat = testing::member().spec.seat.unwrap();
    let apply = |seat: &Seat, running: Option<&str>, replace| {
        write_manifest(&args, "kube-etcd", seat, running, replace)
    };
    assert!(apply(&seat, None, Replace::No).unwrap());
    assert!(!apply(&seat, None, Replace::No).unwrap());
    let first = std::fs::read_to_string(&file).unwrap();

    // The order is not an input.
    seat.order.sequence += 1;
    seat.order.peers.clear();
    assert!(!apply(&seat, None, Replace::Yes).unwrap());

    // A deleted or damaged file is restored byte for byte, so the kubelet sees the same pod.
    std::fs::remove_file(&file).unwrap();
    assert!(apply(&seat, None, Replace::No).unwrap());
    std::fs::write(&file, "apiVersion: v1\nkind: P").unwrap();
    assert!(apply(&seat, None, Replace::No).unwrap());
    assert_eq!(std::fs::read_to_string(&file).unwrap(), first);

    // A different rendering of the same inputs is kept.
    let copy = manifest_copy(&args.paths("kube-etcd"));
    let older = first.replace(r#""timeoutSeconds": 10"#, r#""timeoutSeconds": 9"#);
    assert_ne!(older, first);
    std::fs::write(&copy, &older).unwrap();
    std::fs::write(&file, &older).unwrap();
    assert!(!apply(&seat, None, Replace::Yes).unwrap());
}

#[test]
fn new_inputs_replace_a_running_pod_only_in_a_rollout() {
    let root = tempfile::tempdir().unwrap();
    let args = testing::node(root.path());
    let (file, copy) = (path(&args, "kube-etcd"), manifest_copy(&args.paths("kube-etcd")));
    let mut seat = testing::member().spec.seat.unwrap();
    let apply = |seat: &Seat, running: Option<&str>, replace| {
        write_manifest(&args, "kube-etcd", seat, running, replace)
    };
    apply(&seat, None, Replace::No).unwrap();
    // Another version of the agent rendered the running pod.
    let first = std::fs::read_to_string(&file).unwrap();
    let older = first.replace(r#""timeoutSeconds": 10"#, r#""timeoutSeconds": 9"#);
    write(&args, "kube-etcd", &older).unwrap();

    let digest = parse(older.clone()).unwrap().digest;
    let old = seat.clone();
    seat.pod.image = "registry.example/etcd:v3.6.17".into();
    assert_eq!(
        apply(&seat, Some(&digest), Replace::No).unwrap_err().reason,
        ProblemReason::NotRolledOut
    );
    seat.roll_out = Some(roll_out());
    assert!(
        !apply(&seat, Some(&digest), Replace::No).unwrap(),
        "the rollout is requested, but the others are not a quorum"
    );
    assert_eq!(std::fs::read_to_string(&file).unwrap(), older);
    let status = |running| status(&args, "kube-etcd", running).unwrap().unwrap();
    assert_eq!(
        (status(Some(&digest)).pod.image, status(Some(&digest)).runs),
        (old.pod.image.clone(), Some(true))
    );
    assert!(apply(&seat, Some(&digest), Replace::Yes).unwrap());
    assert_eq!(
        (status(Some(&digest)).pod, status(Some(&digest)).runs),
        (seat.pod.clone(), Some(false))
    );
    assert_eq!(status(None).runs, None, "the keeper reports no digest");
    // The rollout is reverted before the kubelet has acted, so the running pod's manifest returns.
    assert!(apply(&old, Some(&digest), Replace::No).unwrap());
    assert_eq!(status(Some(&digest)).runs, Some(true));
    // Even an idle pod is replaced only on request, or a cancelled rollout would take effect.
    assert!(apply(&seat, None, Replace::Idle).unwrap());
    assert!(apply(&old, Some(&digest), Replace::No).unwrap());
    seat.roll_out = None;
    assert_eq!(
        apply(&seat, Some(&digest), Replace::Idle).unwrap_err().reason,
        ProblemReason::NotRolledOut
    );
    seat.roll_out = Some(roll_out());
    // The agent wrote only its copy before a power cut or a full disk. The quorum check still
    // applies.
    let text = render_seat(&args, &seat);
    std::fs::write(&copy, &text).unwrap();
    assert!(!apply(&seat, Some(&digest), Replace::No).unwrap());
    assert_eq!(status(Some(&digest)).pod, old.pod);
    assert!(apply(&seat, Some(&digest), Replace::Yes).unwrap());
    assert_eq!(std::fs::read_to_string(&file).unwrap(), text);
    let names = file_names(&args.static_pod_path);
    assert_eq!(names, ["etcd-kube-etcd.yaml"], "any other file would be run as a pod");
}

fn render_seat(args: &AgentArgs, seat: &Seat) -> String {
    let node = args.node_paths("kube-etcd");
    let inputs = Inputs::new(args, "kube-etcd", &seat.pod, seat.probe_port, &node);
    let pod = render(
        &inputs,
        &digest(&inputs).unwrap(),
        &uid_seed(&args.paths("kube-etcd")).unwrap(),
        Priority::NODE_CRITICAL,
    );
    static_pods::encode(&pod).unwrap()
}

#[test]
fn the_member_of_another_namespaces_cluster_is_left_alone() {
    let root = tempfile::tempdir().unwrap();
    let before = testing::args(root.path());
    std::fs::create_dir_all(&before.static_pod_path).unwrap();
    let seat = testing::member().spec.seat.unwrap();
    assert!(write_manifest(&before, "kube-etcd", &seat, None, Replace::No).unwrap());
    let text = std::fs::read(path(&before, "kube-etcd")).unwrap();
    // The operator moved to another namespace or root directory.
    let moved = AgentArgs { namespace: "elsewhere".into(), ..testing::args(root.path()) };
    let other_root =
        AgentArgs { operator_root: root.path().join("other"), ..testing::args(root.path()) };
    for args in [moved, other_root] {
        for replace in [Replace::No, Replace::Idle, Replace::Yes] {
            let problem = write_manifest(&args, "kube-etcd", &seat, None, replace).unwrap_err();
            assert!(problem.message.contains("is left untouched"), "{problem:?}");
        }
        assert!(remove(&args, "kube-etcd").is_err());
    }
    assert_eq!(std::fs::read(path(&before, "kube-etcd")).unwrap(), text);
}

#[test]
fn an_existing_manifest_stays_when_its_image_is_no_longer_allowed() {
    let root = tempfile::tempdir().unwrap();
    let args = testing::args(root.path());
    std::fs::create_dir_all(&args.static_pod_path).unwrap();
    let mut seat = testing::member().spec.seat.unwrap();
    assert!(write_manifest(&args, "kube-etcd", &seat, None, Replace::No).unwrap());
    let none = AgentArgs { allowed_image_prefixes: Vec::new(), ..testing::args(root.path()) };
    std::fs::remove_file(path(&args, "kube-etcd")).unwrap();
    assert!(
        write_manifest(&none, "kube-etcd", &seat, None, Replace::No).unwrap(),
        "the copy is restored"
    );
    seat.pod.labels.insert("a".into(), "b".into());
    let problem = write_manifest(&none, "kube-etcd", &seat, None, Replace::Yes).unwrap_err();
    assert!(problem.message.contains("--allowed-image"), "{problem:?}");
}

#[test]
fn the_inputs_are_parsed_from_the_manifest() {
    let mut seat = testing::member().spec.seat.unwrap();
    let copy = parse(rendered()).unwrap();
    assert_eq!((&copy.pod, copy.passes_digest), (&seat.pod, true));
    // Another version of the operator uses another template.
    let root = tempfile::tempdir().unwrap();
    let args = testing::args(root.path());
    std::fs::create_dir_all(&args.static_pod_path).unwrap();
    seat.pod.template = 1;
    assert!(write_manifest(&args, "kube-etcd", &seat, None, Replace::No).unwrap());
    let next = on_disk(&args, "kube-etcd").unwrap().unwrap();
    assert_eq!(next.pod, seat.pod);
    assert_ne!(next.digest, copy.digest, "a new template version changes the digest");
    // This manifest does not pass its digest to the keeper.
    assert!(!parse(rendered().replace(KEEPER_POD, "OTHER")).unwrap().passes_digest);
}

fn roll_out() -> RollOut {
    RollOut { id: "r".into(), overruled: false, before: None, cancelled: false }
}

fn file_names(dir: &Path) -> Vec<std::ffi::OsString> {
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect()
}
