//! The agent's proof that the old CA is refused, and its restart of an API server.

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::Path;
use std::process::{Command, Stdio};

use etcd_operator_agent::AgentArgs;
use etcd_operator_api::member::{CaRotationReport, EtcdMember, EtcdMemberSpec, Role};
use etcd_operator_test_etcd::{Member, pki::Ca, ports};
use etcd_operator_tls::ca_ids;
use rcgen::{CertificateSigningRequestParams, ExtendedKeyUsagePurpose};
use serde_json::json;

use super::harness::{Agent, Bed, CLUSTER};
use super::{MEMBER, seat, spec};
use crate::api::harness::Running;

fn report(member: &EtcdMember) -> CaRotationReport {
    member.status.as_ref().and_then(|status| status.ca_rotation.clone()).unwrap_or_default()
}

async fn until_message(bed: &Bed, part: &str) -> CaRotationReport {
    report(&bed.wait(MEMBER, part, |member| report(member).message.contains(part)).await)
}

fn id(ca: &Ca) -> String {
    ca_ids(ca.certificate.as_bytes()).remove(0)
}

/// Does the controller's part of a rotation, from the bed's CA to `new`.
async fn switch_to(bed: &Bed, new: &Ca) {
    let both = [new.certificate.as_str(), &bed.api_server.ca.certificate].concat();
    bed.patch(MEMBER, json!({"certificates": {"ca": both}})).await;
    let trust = |member: &EtcdMember| member.status.clone().unwrap().trust.unwrap_or_default();
    let asks = bed.wait(MEMBER, "new requests", |member| trust(member).signer == Some(id(new)));
    let requests = asks.await.status.unwrap().csr.unwrap();
    let sign = |request: &str| {
        let mut request = CertificateSigningRequestParams::from_pem(request).unwrap();
        request.params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        request.signed_by(&new.issuer).unwrap().pem()
    };
    let certificates = json!({
        "peer": sign(&requests.peer.unwrap()),
        "server": sign(&requests.server.unwrap()),
        "client": sign(&requests.client),
    });
    bed.patch(MEMBER, json!({"certificates": certificates})).await;
    bed.wait(MEMBER, "new keys", |member| trust(member).issuers == [id(new)]).await;
    bed.patch(MEMBER, json!({"certificates": {"ca": new.certificate}})).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and Kubernetes; long"]
async fn only_an_alert_for_the_old_ca_beside_an_answer_for_the_new_one_is_a_proof() {
    let bed = Bed::up().await;
    let _agent = bed.isolated_agent();
    let (old, new) = (&bed.api_server.ca, &Ca::new());
    let mut etcd = Member::new("cp1-1", "https").with_certificates(new);
    let http_port = ports::port();
    etcd.set_flag("listen-client-http-urls", format!("https://127.0.0.1:{http_port}"));
    let mut seat = seat();
    seat.order.client_url.clone_from(&etcd.url);
    seat.order.peer_url.clone_from(&etcd.peer);
    seat.order.client_http_port = http_port;
    bed.create(MEMBER, EtcdMemberSpec { seat: Some(seat), ..spec(Role::Member) }).await;
    bed.certify(MEMBER).await;
    let is_certified = |member: &EtcdMember| {
        let trust = member.status.as_ref().and_then(|status| status.trust.as_ref());
        trust.is_some_and(|trust| trust.issuers == [id(old)])
    };
    bed.wait(MEMBER, "certificates of the old CA", is_certified).await;
    switch_to(&bed, new).await;

    bed.patch(MEMBER, json!({"caRotation": {"prove": id(new)}})).await;
    assert_eq!(until_message(&bed, "proves nothing").await.proof, None);

    let both = [new.certificate.as_str(), &old.certificate].concat();
    let [new_only, old_only, both] =
        [("new", &new.certificate), ("old", &old.certificate), ("both", &both)]
            .map(|(name, pem)| etcd.write(name, pem));
    let mut restart = |clients: &Path, peers: &Path| {
        etcd.stop();
        etcd.set_flag("trusted-ca-file", clients.display());
        etcd.set_flag("peer-trusted-ca-file", peers.display());
        etcd.start_listening();
    };
    restart(&new_only, &both);
    let found = until_message(&bed, "still accepts the old CA").await;
    assert!(found.message.starts_with("peer port") && found.proof.is_none(), "{found:?}");
    restart(&old_only, &new_only);
    assert_eq!(until_message(&bed, "refuses the new CA").await.proof, None);

    restart(&new_only, &new_only);
    let proven = bed.wait(MEMBER, "a proof", |member| report(member).proof.is_some()).await;
    let proof = report(&proven).proof.unwrap();
    assert_eq!((proof.accepted, proof.refused), (id(new), Some(id(old))));
    assert_eq!(proof.ports.len(), 3, "{:?}", proof.ports);
}

/// A process that looks like this program in the agent's `/proc`, and runs until it gets a signal.
fn stand_in(proc: &Path, program: &str, flags: &[String]) -> Running {
    let mut bash = Command::new("bash");
    bash.arg0(program).args(["-c", "read -r", program]).args(flags).stdin(Stdio::piped());
    let child = bash.spawn().unwrap();
    let pid = child.id().to_string();
    symlink(Path::new("/proc").join(&pid), proc.join(&pid)).unwrap();
    Running(child)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and Kubernetes; long"]
async fn only_the_named_api_server_is_stopped_and_only_if_it_comes_back_and_the_others_serve() {
    let bed = Bed::up().await;
    let args = AgentArgs { proc: bed.path("proc"), ..bed.agent_args() };
    fs::create_dir(&args.proc).unwrap();
    fs::create_dir_all(args.paths(CLUSTER).api_server_pki()).unwrap();
    let ca_file = args.node_paths(CLUSTER).api_server_pki().join("ca.crt");
    let flags = [
        "--etcd-servers=https://127.0.0.1:2384".to_owned(),
        "--advertise-address=127.0.0.1".to_owned(),
        format!("--secure-port={}", ports::port()),
        format!("--etcd-cafile={}", ca_file.display()),
    ];
    let mut server = stand_in(&args.proc, "kube-apiserver", &flags);
    let _kubelet = stand_in(&args.proc, "kubelet", &[]);
    let _agent = Agent::start(args.clone());
    bed.create(MEMBER, spec(Role::Candidate)).await;
    bed.certify(MEMBER).await;
    bed.patch(MEMBER, json!({"caRotation": {}})).await;
    let found = bed.wait(MEMBER, "its process", |member| report(member).api_server.is_some()).await;
    let found = report(&found).api_server.unwrap();
    assert!(!found.ready);
    let request = async |process: &str, other: &str| {
        let restart = json!({"process": process, "others": [other]});
        bed.patch(MEMBER, json!({"caRotation": {"restart": restart}})).await;
    };

    // A request that is acted on ends with a message, as the next two show.
    let down = ports::url("https");
    request(&found.process, &down).await;
    until_message(&bed, &format!("{down} is not ready")).await;
    request("1/2/an-earlier-boot", &down).await;
    bed.wait(MEMBER, "no message", |member| report(member).message.is_empty()).await;
    request(&found.process, &bed.api_server.url).await;
    until_message(&bed, "no static pod").await;
    assert!(server.0.try_wait().unwrap().is_none());

    let command = [&["kube-apiserver".to_owned()], &flags[..]].concat();
    let manifest = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "kube-apiserver"},
        "spec": {"containers": [{"name": "kube-apiserver", "image": "any", "command": command}]},
    });
    fs::write(args.static_pod_path.join("kube-apiserver.yaml"), manifest.to_string()).unwrap();
    bed.wait(MEMBER, "it has stopped", |member| report(member).api_server.is_none()).await;
    assert_eq!(server.0.wait().unwrap().signal(), Some(rustix::process::Signal::TERM.as_raw()));
}
