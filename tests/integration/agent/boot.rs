//! The snapshot, drain and tombstone of boot etcd.

use std::os::unix::process::ExitStatusExt as _;

use etcd_operator_api::member::{
    BootDrain, BootDrainStep, BootSpec, EtcdMember, EtcdMemberSpec, Role,
};
use etcd_operator_test_etcd::Member;
use rustix::process::Signal;
use serde_json::json;

use super::harness::Bed;
use super::spec;
use crate::wait::{PATIENCE, eventually};

const BOOT: &str = "kube-etcd--boot";

fn boot_spec(boot: &Member) -> EtcdMemberSpec {
    let boot = BootSpec {
        client_endpoint: boot.url.clone(),
        snapshot: None,
        drain: None,
        tombstone: None,
    };
    EtcdMemberSpec { boot: Some(boot), ..spec(Role::Boot) }
}

fn drain_step(member: &EtcdMember) -> Option<BootDrainStep> {
    member.status.as_ref()?.boot.as_ref()?.drain_step
}

async fn wait_for_journal(bed: &Bed, step: &str) {
    let journal = bed.path("operator/etcd-system/kube-etcd/boot/drain.json");
    eventually(&format!("the journal records {step}"), || async {
        std::fs::read_to_string(&journal).is_ok_and(|text| text.contains(step))
    })
    .await;
}

/// Starts boot etcd and a second voter, signs the boot EtcdMember's CSR, and returns a drain
/// request.
async fn two_voters(bed: &Bed) -> (Member, Member, BootDrain) {
    let boot = bed.boot();
    let second = bed.second(&boot);
    bed.create(BOOT, boot_spec(&boot)).await;
    bed.certify(BOOT).await;
    let list = bed.client(&second).await.member_list(PATIENCE).await.unwrap();
    let member = list.members.iter().find(|member| member.name == "boot").unwrap();
    let drain = BootDrain {
        id: "d1".into(),
        member_id: member.id.to_string(),
        cluster_id: list.cluster_id.to_string(),
        peers: vec![second.url.clone()],
    };
    (boot, second, drain)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and Kubernetes"]
async fn boot_etcd_is_saved_drained_and_fenced_and_its_kill_needs_no_api() {
    let bed = Bed::up().await;
    let _agent = bed.agent();
    let (mut boot, second, drain) = two_voters(&bed).await;

    // The snapshot comes before any change.
    take_and_check_snapshot(&bed, &boot).await;

    // Clients of boot etcd are counted.
    let at_boot = bed.client(&boot).await;
    let watch = at_boot.hold_watch().await.unwrap();
    bed.wait(BOOT, "a client of boot", |member| {
        let clients =
            member.status.as_ref().map(|status| status.clients.clone()).unwrap_or_default();
        clients
            .first()
            .is_some_and(|count| count.remotes.get("127.0.0.1").is_some_and(|count| *count >= 1))
    })
    .await;

    // Leadership moves and the drain starts. Boot etcd is removed only after the API has stopped.
    let at_second = bed.client(&second).await;
    let boot_id = drain.member_id.parse().unwrap();
    let members = at_second.member_list(PATIENCE).await.unwrap().members;
    let second_id = members.iter().find(|member| member.id != boot_id).unwrap().id;
    let _ = at_boot.move_leader(second_id).await;
    bed.patch(BOOT, json!({ "boot": { "drain": drain }, "countClients": [] })).await;
    wait_for_journal(&bed, "Signalled").await;
    bed.api_server.signal(Signal::STOP);
    at_second.member_remove(boot_id).await.unwrap();
    let exit = boot.wait_for_exit();
    assert_eq!(
        exit.signal(),
        Some(Signal::KILL.as_raw()),
        "boot etcd was left to finish its drain"
    );
    drop(watch);
    eventually("boot's manifest is archived", || async {
        bed.path("operator/etcd-system/kube-etcd/boot/manifest-archive/boot-etcd.yaml").exists()
    })
    .await;
    assert!(!bed.path("manifests/boot-etcd.yaml").exists());

    bed.api_server.signal(Signal::CONT);
    bed.wait(BOOT, "the end of the drain", |member| {
        drain_step(member) == Some(BootDrainStep::Gone)
    })
    .await;

    set_and_check_tombstone(&bed).await;
}

/// Also asks the agent to count the clients of boot etcd.
async fn take_and_check_snapshot(bed: &Bed, boot: &Member) {
    let address = boot.url.trim_start_matches("https://");
    bed.patch(BOOT, json!({ "boot": { "snapshot": "s1" }, "countClients": [address] })).await;
    let member = bed
        .wait(BOOT, "the snapshot", |member| {
            member
                .status
                .as_ref()
                .and_then(|status| status.boot.as_ref())
                .is_some_and(|boot| boot.snapshot.is_some())
        })
        .await;
    let boot_status = member.status.unwrap().boot.unwrap();
    assert!(boot_status.process_found, "{boot_status:#?}");
    assert_eq!(
        boot_status.manifest,
        Some(bed.path("manifests/boot-etcd.yaml").display().to_string())
    );
    let snapshot = boot_status.snapshot.unwrap();
    let file = std::path::Path::new(&snapshot.path);
    assert_eq!(i64::try_from(std::fs::metadata(file).unwrap().len()).unwrap(), snapshot.bytes);
    assert!(bed.is_valid_snapshot(file));
    // It contains all of the cluster's Secrets.
    assert_eq!(
        std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(file).unwrap().permissions())
            & 0o777,
        0o600
    );
}

async fn set_and_check_tombstone(bed: &Bed) {
    bed.patch(BOOT, json!({ "boot": { "tombstone": "t1" } })).await;
    bed.wait(BOOT, "the tombstone", |member| {
        member
            .status
            .as_ref()
            .and_then(|status| status.boot.as_ref())
            .is_some_and(|boot| boot.tombstone_id.as_deref() == Some("t1"))
    })
    .await;
    assert!(bed.path("boot").is_file());
    assert!(bed.path("boot.removed-by-etcd-operator/member").is_dir());
    bed.assert_refuses_to_start(&bed.path("boot"));
    // If the directory cannot be renamed, the tombstone replaces `member` inside it.
    std::fs::create_dir(bed.path("other")).unwrap();
    std::fs::copy(bed.path("boot"), bed.path("other/member")).unwrap();
    bed.assert_refuses_to_start(&bed.path("other"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and Kubernetes; long"]
async fn boot_etcd_is_left_to_the_kubelet_if_it_is_not_removed_in_time() {
    let bed = Bed::up().await;
    let _agent = bed.agent();
    let (_boot, _second, drain) = two_voters(&bed).await;
    bed.patch(BOOT, json!({ "boot": { "drain": drain } })).await;
    bed.wait(BOOT, "StartedAgain", |member| {
        drain_step(member) == Some(BootDrainStep::StartedAgain)
    })
    .await;
    assert!(
        bed.path("manifests/boot-etcd.yaml").exists(),
        "the kubelet needs the manifest to restart boot etcd"
    );
    assert!(bed.path("boot").is_dir());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and Kubernetes; long"]
async fn a_restarted_agent_resumes_the_drain_without_the_api() {
    let bed = Bed::up().await;
    let agent = bed.agent();
    let (boot, second, drain) = two_voters(&bed).await;
    // A draining member does not hand over its leadership until its clients have gone.
    boot.etcdctl(&["move-leader", &format!("{:x}", second.id())]);
    let at_boot = bed.client(&boot).await;
    let _watch = at_boot.hold_watch().await.unwrap();
    bed.patch(BOOT, json!({ "boot": { "drain": drain } })).await;
    wait_for_journal(&bed, "Signalled").await;
    drop(agent);
    bed.api_server.signal(Signal::STOP);
    bed.client(&second).await.member_remove(drain.member_id.parse().unwrap()).await.unwrap();
    let _next = bed.agent();
    wait_for_journal(&bed, "Gone").await;
    assert!(!boot.is_running(), "boot was killed");
    assert!(!bed.path("manifests/boot-etcd.yaml").exists());
    bed.api_server.signal(Signal::CONT);
    bed.wait(BOOT, "the end of the drain", |member| {
        drain_step(member) == Some(BootDrainStep::Gone)
    })
    .await;
}

/// bootkube deletes the manifest once boot etcd has left the member list, and may be faster than
/// the agent.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and Kubernetes; long"]
async fn boot_etcd_is_fenced_although_its_installer_has_deleted_its_manifest() {
    let bed = Bed::up().await;
    let _agent = bed.agent();
    let (boot, second, drain) = two_voters(&bed).await;
    let boot_id = drain.member_id.parse().unwrap();
    let at_boot = bed.client(&boot).await;
    let at_second = bed.client(&second).await;
    let _watch = at_boot.hold_watch().await.unwrap();
    let second_id = at_second.status(PATIENCE).await.unwrap().member_id;
    let _ = at_boot.move_leader(second_id).await;

    bed.patch(BOOT, json!({ "boot": { "drain": drain } })).await;
    wait_for_journal(&bed, "Signalled").await;
    std::fs::remove_file(bed.path("manifests/boot-etcd.yaml")).unwrap();
    at_second.member_remove(boot_id).await.unwrap();
    wait_for_journal(&bed, "Gone").await;

    set_and_check_tombstone(&bed).await;
}
