use etcd_operator_api::member::{Certificates, Csr, DataSize, Role, RunSpec};

use super::*;
use crate::testing::{self, ca, sign};

fn new_reconciler(root: &std::path::Path) -> Reconciler {
    Reconciler::new(Agent::new(testing::node(root), Arc::new(crate::host::Linux)))
}

fn list_files(root: &std::path::Path) -> Vec<String> {
    let mut all = Vec::new();
    let mut open = vec![root.to_owned()];
    while let Some(dir) = open.pop() {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                open.push(path);
            } else {
                all.push(path.strip_prefix(root).unwrap().to_string_lossy().into_owned());
            }
        }
    }
    all.sort();
    all
}

fn sign_certificates(member: &mut EtcdMember, csr: &Csr) {
    let ca = ca();
    member.spec.certificates = Some(Certificates {
        api_server: None,
        ca: ca.pem(),
        peer: csr.peer.as_deref().map(|csr| sign(csr, &ca)),
        server: csr.server.as_deref().map(|csr| sign(csr, &ca)),
        client: sign(&csr.client, &ca),
    });
}

#[tokio::test]
async fn a_member_is_set_up_step_by_step_and_then_stable() {
    let root = tempfile::tempdir().unwrap();
    let mut reconciler = new_reconciler(root.path());
    let mut member = testing::member();
    let status = reconciler.reconcile(&Arc::new(member.clone())).await;
    assert_eq!((status.problem.as_str(), status.observed_nonce.as_str()), ("", "n1"));
    let own = "9a3a45d01531a20e89ac6ae10b0b0beb0492acd7216a368aa062d1a5fecaf9cd";
    assert_eq!(status.agent_binary.as_deref(), Some(own), "the SHA-256 of `binary`");
    let manifest = "manifests/etcd-kube-etcd.yaml".to_owned();
    assert!(
        !list_files(root.path()).contains(&manifest),
        "no pod runs before its certificates are installed"
    );

    sign_certificates(&mut member, status.csr.as_ref().unwrap());
    let member = Arc::new(member);
    let status = reconciler.reconcile(&member).await;
    assert_eq!(status.problem, "");
    let files = list_files(root.path());
    for file in [
        "operator/etcd-system/kube-etcd/order.json",
        "operator/etcd-system/kube-etcd/bin/keeper",
        "data/etcd-system/kube-etcd/.etcd-operator",
        &manifest,
    ] {
        assert!(files.contains(&file.to_owned()), "{file} of {files:?}");
    }
    assert_eq!(reconciler.reconcile(&member).await, status, "a second reconcile changes nothing");
    assert_eq!(list_files(root.path()), files);
}

#[tokio::test(start_paused = true)]
async fn the_pod_outlives_its_seat_long_enough_for_a_replacement() {
    let root = tempfile::tempdir().unwrap();
    let (mut reconciler, mut member) = (new_reconciler(root.path()), testing::member());
    let status = reconciler.reconcile(&Arc::new(member.clone())).await;
    sign_certificates(&mut member, status.csr.as_ref().unwrap());
    reconciler.reconcile(&Arc::new(member.clone())).await;

    member.spec.role = Role::Candidate;
    let order = &mut member.spec.seat.as_mut().unwrap().order;
    (order.run, order.sequence) = (RunSpec::Stop, order.sequence + 1);
    let (member, pod) = (Arc::new(member), root.path().join("manifests/etcd-kube-etcd.yaml"));
    assert_eq!(reconciler.reconcile(&member).await.problem, "");
    assert!(pod.exists());
    clock::sleep(POD_KEPT_FOR).await;
    reconciler.reconcile(&member).await;
    assert!(!pod.exists());
}

#[tokio::test]
async fn data_is_measured_only_on_request() {
    let root = tempfile::tempdir().unwrap();
    let mut reconciler = new_reconciler(root.path());
    let mut member = testing::member();
    reconciler.reconcile(&Arc::new(member.clone())).await;
    let db = root.path().join("data/etcd-system/kube-etcd/cp1-1/member/snap/db");
    std::fs::create_dir_all(db.parent().unwrap()).unwrap();
    let grow = |mib: u64| std::fs::File::create(&db).unwrap().set_len(mib << 20).unwrap();
    // This data belongs to an earlier member of the node.
    let earlier = root.path().join("data/etcd-system/kube-etcd/cp1-0/member/snap/db");
    std::fs::create_dir_all(earlier.parent().unwrap()).unwrap();
    std::fs::File::create(earlier).unwrap().set_len(500 << 20).unwrap();
    grow(3);
    assert_eq!(reconciler.reconcile(&Arc::new(member.clone())).await.data, None);

    member.spec.seat.as_mut().unwrap().measure_data = true;
    let measured = Arc::new(member.clone());
    for mib in [3, 7] {
        grow(mib);
        let size = DataSize { member: "cp1-1".into(), mib: i64::try_from(mib).unwrap() };
        assert_eq!(reconciler.reconcile(&measured).await.data, Some(size));
    }
}

#[tokio::test]
async fn an_invalid_spec_writes_nothing_and_keeps_the_status() {
    let root = tempfile::tempdir().unwrap();
    let mut reconciler = new_reconciler(root.path());
    let before = list_files(root.path());
    let mut member = testing::member();
    member.spec.cluster_name = "../../../tmp/evil".into();
    member.status =
        Some(EtcdMemberStatus { file_system: Some("00ff".into()), ..EtcdMemberStatus::default() });
    let status = reconciler.reconcile(&Arc::new(member)).await;
    assert_eq!(status.problem, "InvalidSpec");
    assert!(status.problem_message.contains("spec.clusterName"));
    assert_eq!(status.file_system.as_deref(), Some("00ff"));
    assert_eq!(list_files(root.path()), before);
}

#[tokio::test]
async fn a_member_that_becomes_a_candidate_loses_nothing() {
    let root = tempfile::tempdir().unwrap();
    let mut reconciler = new_reconciler(root.path());
    let mut member = testing::member();
    let status = reconciler.reconcile(&Arc::new(member.clone())).await;
    sign_certificates(&mut member, status.csr.as_ref().unwrap());
    reconciler.reconcile(&Arc::new(member.clone())).await;
    let files = list_files(root.path());
    member.spec.role = Role::Candidate;
    member.spec.seat = None;
    reconciler.reconcile(&Arc::new(member)).await;
    assert_eq!(list_files(root.path()), files);
}

#[tokio::test]
async fn the_clock_is_read_once_per_nonce() {
    let root = tempfile::tempdir().unwrap();
    let mut reconciler = new_reconciler(root.path());
    let mut member = testing::boot();
    let first = reconciler.reconcile(&Arc::new(member.clone())).await;
    tokio::time::sleep(Duration::from_millis(5)).await;
    assert_eq!(reconciler.reconcile(&Arc::new(member.clone())).await.clock_ms, first.clock_ms);
    // A restarted agent reports the same time for the same nonce.
    member.status = Some(first.clone());
    assert_eq!(
        new_reconciler(root.path()).reconcile(&Arc::new(member.clone())).await.clock_ms,
        first.clock_ms
    );
    member.spec.nonce = "n2".into();
    let second = reconciler.reconcile(&Arc::new(member)).await;
    assert!(second.clock_ms > first.clock_ms);
    assert_eq!(second.observed_nonce, "n2");
}

#[tokio::test]
async fn boot_etcds_keys_are_separate_from_the_members() {
    let root = tempfile::tempdir().unwrap();
    let mut reconciler = new_reconciler(root.path());
    let status = reconciler.reconcile(&Arc::new(testing::boot())).await;
    let csr = status.csr.unwrap();
    assert!(csr.peer.is_none() && csr.server.is_none());
    assert_eq!(
        list_files(root.path()).iter().filter(|file| file.ends_with(".key")).collect::<Vec<_>>(),
        ["operator/etcd-system/kube-etcd/boot/pki/client.key"]
    );
    let boot = status.boot.unwrap();
    assert!(!boot.process_found && boot.manifest.is_none());
}

#[test]
fn a_directory_that_was_deleted_under_its_mount_is_detected() {
    let root = tempfile::tempdir().unwrap();
    let directory = std::fs::File::open(root.path()).unwrap();
    let mounted = std::path::PathBuf::from(format!(
        "/proc/self/fd/{}",
        std::os::fd::AsRawFd::as_raw_fd(&directory)
    ));
    assert!(!is_deleted(&mounted));
    root.close().unwrap();
    assert!(is_deleted(&mounted));
}

#[tokio::test]
async fn another_ca_is_installed_only_until_the_relay_has_reached_etcd() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("operator/etcd-system/kube-etcd");
    let mut reconciler = new_reconciler(root.path());
    let mut member = testing::member();
    (member.spec.role, member.spec.seat) = (Role::Candidate, None);
    let csr = reconciler.reconcile(&Arc::new(member.clone())).await.csr.unwrap();
    let mut is_installed = async || {
        sign_certificates(&mut member, &csr);
        reconciler.reconcile(&Arc::new(member.clone())).await;
        let offered = &member.spec.certificates.as_ref().unwrap().ca;
        std::fs::read_to_string(dir.join("pki/ca.crt")).unwrap() == *offered
    };

    assert!(is_installed().await);
    std::fs::write(dir.join("relay-state.json"), r#"{"format": 1}"#).unwrap();
    assert!(is_installed().await, "a wrong CA must be correctable");
    let reached = r#"{"format": 1, "endpoints": ["https://192.0.2.10:12379"]}"#;
    std::fs::write(dir.join("relay-state.json"), reached).unwrap();
    assert!(!is_installed().await, "the API server would lose its etcd");
}

#[tokio::test]
async fn a_stale_object_does_not_undo_the_measurement_of_leftover_data() {
    let root = tempfile::tempdir().unwrap();
    let mut reconciler = new_reconciler(root.path());
    let status = Some(EtcdMemberStatus { leftover_gib: 7, ..EtcdMemberStatus::default() });
    let stale = Arc::new(EtcdMember { status, ..testing::member() });
    assert_eq!(reconciler.reconcile(&stale).await.leftover_gib, 0);
    assert_eq!(reconciler.reconcile(&stale).await.leftover_gib, 0, "the writes would never end");
}

#[test]
fn the_agent_ends_once_its_directory_of_keys_is_renamed_on_the_node() {
    let proc = tempfile::tempdir().unwrap();
    std::fs::create_dir(proc.path().join("self")).unwrap();
    let mount_from = |pki: &str| {
        let line =
            format!("9 8 8:1 /etc/kubernetes/{pki}/etcd-operator {KEYS_ROOT} rw - ext4 /d rw");
        std::fs::write(proc.path().join("self/mountinfo"), line).unwrap();
    };
    mount_from("pki");
    let args = AgentArgs { proc: proc.path().into(), ..AgentArgs::default() };
    let agent = Agent::new(args, Arc::new(crate::host::Linux));
    assert!(check_mounts(&agent).is_ok());
    mount_from("pki.old");
    assert!(check_mounts(&agent).unwrap_err().to_string().contains("deleted or moved"));
}
