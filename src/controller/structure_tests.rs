//! What is signed, and for which addresses.

use etcd_operator_api::EtcdClusterStatus;
use etcd_operator_api::member::{Csr, EtcdMemberStatus, KeeperStatus};
use etcd_operator_etcd::client::{Member, MemberStatus};
use etcd_operator_types::ClusterId;
use k8s_openapi::api::core::v1::Node;
use rcgen::{CertificateParams, IsCa, KeyPair};
use serde_json::json;

use super::*;
use crate::clock;
use crate::etcd::Reading;
use crate::found::Kind;

pub(crate) fn ca() -> Ca {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    Ca::from_pem("etcd-ca", params.self_signed(&key).unwrap().pem(), key.serialize_pem()).unwrap()
}

pub(crate) fn node(name: &str, ips: &[&str]) -> Node {
    let addresses: Vec<_> =
        ips.iter().map(|ip| json!({"type": "InternalIP", "address": ip})).collect();
    serde_json::from_value(json!({"metadata": {"name": name}, "status": {"addresses": addresses}}))
        .unwrap()
}

pub(crate) fn view(nodes: Vec<Node>) -> View {
    let spec = json!({"selfHosted": {"bootMemberClientEndpoint": "https://10.0.0.9:12379"}});
    let cluster = serde_json::from_value(
        json!({"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdCluster", "metadata": {"name": "c"}, "spec": spec}),
    );
    View {
        kind: Kind::Datastore,
        now_ms: clock::now_ms(),
        cluster: cluster.unwrap(),
        status: EtcdClusterStatus::default(),
        all_nodes: nodes.clone(),
        nodes,
        boot_node: None,
        repository: String::new(),
        members: Vec::new(),
        ca: Err(String::new()),
        pod_security: None,
        etcd_client: None,
        etcd: Err(String::new()),
    }
}

/// The EtcdMember of cp1, whose agent has made keys.
fn member() -> EtcdMember {
    let request = || {
        let key = KeyPair::generate().unwrap();
        CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap()
    };
    let csr = Csr { peer: Some(request()), server: Some(request()), client: request() };
    let mut member = EtcdMember::new("c-cp1", members::blank("c", "cp1", Role::Member, 1));
    member.status = Some(EtcdMemberStatus { csr: Some(csr), ..EtcdMemberStatus::default() });
    member
}

#[test]
fn a_new_address_of_a_node_is_signed_once_and_one_that_another_node_claims_is_not() {
    let (right, ca, mut member) = (ca(), ca(), member());
    let mut sign = |nodes: Vec<Node>| {
        let new = certificates(&view(nodes), &ca, &member).unwrap();
        new.inspect(|new| member.spec.certificates = Some(new.clone()))
    };
    let ips = |all: &[&str]| all.iter().map(|ip| ip.parse().unwrap()).collect::<Vec<IpAddr>>();
    let first = sign(vec![node("cp1", &["10.0.0.1"])]).expect("the first ones");
    assert!(pki::covers(first.peer.as_ref().unwrap(), &ips(&["10.0.0.1"])));
    assert_eq!(sign(vec![node("cp1", &["10.0.0.1"])]), None, "at rest nothing is signed");
    assert_eq!(sign(Vec::new()), None, "nor where its addresses are not known");
    let both = vec![node("cp1", &["10.0.0.1", "fd00::1"])];
    let second = sign(both.clone()).expect("an address is new");
    for cert in [second.peer.as_ref().unwrap(), second.server.as_ref().unwrap()] {
        assert!(pki::covers(cert, &ips(&["10.0.0.1", "fd00::1"])));
    }
    assert_eq!(sign(both.clone()), None);
    let mut later = view(both);
    later.now_ms += 300 * 86_400_000;
    assert!(
        certificates(&later, &ca, &member).unwrap().is_some(),
        "after two thirds of their year"
    );
    let put_right = certificates(&view(vec![node("cp1", &["10.0.0.1"])]), &right, &member).unwrap();
    assert_eq!(put_right.map(|c| c.ca), Some(right.pem().to_owned()), "the Secret was put right");
    let sign = |nodes: Vec<Node>| certificates(&view(nodes), &ca, &member).unwrap();
    // A virtual address that wanders.
    assert_eq!(
        sign(vec![
            node("cp1", &["10.0.0.1", "10.0.0.100"]),
            node("cp2", &["10.0.0.2", "10.0.0.100"])
        ]),
        None
    );
}

#[test]
fn a_boot_of_a_life_that_is_over_is_not_waited_for() {
    let orders = json!({"clientEndpoint": "https://10.0.0.1:12379", "tombstone": "t"});
    let orders: BootSpec = serde_json::from_value(orders).unwrap();
    let of = |lineages| tombstone_of(Some(&orders), &BootStatus::default(), lineages);
    assert_eq!(of((1, 1)), plan::Tombstone::Pending);
    assert_eq!(of((0, 1)), plan::Tombstone::Pending);
    assert_eq!(of((1, 2)), plan::Tombstone::Impossible);
}

/// What a member says of itself that is well, and leads.
pub(crate) fn answer() -> MemberStatus {
    MemberStatus {
        cluster_id: ClusterId(1),
        member_id: MemberId(7),
        version: "3.6.16".into(),
        leader: Some(MemberId(7)),
        raft_term: 1,
        raft_index: 1,
        applied_index: 1,
        revision: 1,
        db_size: 0,
        db_in_use: 0,
        db_quota: 0,
        is_learner: false,
        errors: Vec::new(),
        storage_version: String::new(),
        downgrade: None,
    }
}

#[test]
fn what_another_controller_wrote_down_does_not_tell_how_long_a_member_is_up() {
    let member = Member {
        id: MemberId(7),
        name: "cp1-1".into(),
        peer_urls: Vec::new(),
        client_urls: Vec::new(),
        is_learner: false,
    };
    let mut view = view(Vec::new());
    view.etcd = Ok(Reading { cluster_id: ClusterId(1), members: vec![(member, Some(answer()))] });
    let written = json!({"id": MemberId(7).to_string(), "name": "cp1-1", "node": "cp1", "role": "Voter", "healthy": true,
        "leader": true, "version": "3.6.16", "lastTransitionTime": "2020-01-01T00:00:00Z"});
    view.status.member_states = vec![serde_json::from_value(written).unwrap()];
    let mut memory = Memory::new(std::sync::Arc::new(etcd_operator_etcd::dial::Grpc), 0);
    assert_eq!(up_since_ms(&view, &memory, 7), None);
    memory.healthy_since.insert(7, 5);
    assert_eq!(up_since_ms(&view, &memory, 7), Some(5));
}

#[test]
fn whom_to_ask_is_told_once() {
    let (boot, own, other) =
        ("https://10.0.0.9:12379", "https://10.0.0.1:2379", "https://10.0.0.2:2379");
    let mut member = member();
    let seat = json!({"image": "etcd:v3.6.16", "probePort": 1, "order": {"sequence": 1, "run": "Run", "clusterID": ClusterId(1).to_string(),
        "memberID": MemberId(1).to_string(), "memberName": "cp1-1", "peerURL": "", "clientURL": own, "metricsPort": 1, "clientHttpPort": 1, "ask": [boot, other]}});
    member.spec.seat = Some(serde_json::from_value(seat).unwrap());
    let keeper = KeeperStatus { phase: "Running".into(), ..KeeperStatus::default() };
    member.status = Some(EtcdMemberStatus { keeper: Some(keeper), ..EtcdMemberStatus::default() });
    let mut view = view(Vec::new());
    let mut list = |phase: &str, urls: &[&str]| {
        let listed = |(id, url): (u64, &&str)| {
            let urls = vec![(*url).to_owned()];
            (
                Member {
                    id: MemberId(id),
                    name: String::new(),
                    peer_urls: Vec::new(),
                    client_urls: urls,
                    is_learner: false,
                },
                Some(answer()),
            )
        };
        view.etcd = Ok(Reading {
            cluster_id: ClusterId(1),
            members: (1..).zip(urls).map(listed).collect(),
        });
        view.status.pivot = Some(serde_json::from_value(json!({"phase": phase})).unwrap());
        let told = whom_to_ask(&view, &member);
        if let Some(ask) = &told {
            member.spec.seat.as_mut().unwrap().order.ask.clone_from(ask);
            assert_eq!(whom_to_ask(&view, &member), None, "or no pass would ever come to the plan");
        }
        told
    };
    assert_eq!(list("Joining", &[own, other, boot]), None);
    // Corrupt data is put right before boot goes.
    assert_eq!(list("Complete", &[own, other, boot]), None);
    assert_eq!(list("Complete", &[own, other]), Some(vec![other.to_owned()]));
    assert_eq!(list("Complete", &[own, other, boot]), None, "a new member at boot's address");
}
