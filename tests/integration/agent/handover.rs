//! The history of a continuous backup moves from node to node. The test writes the controller's
//! requests.

use std::net::{SocketAddr, TcpStream};

use etcd_operator_api::backup::Recording;
use etcd_operator_api::member::{EtcdMember, EtcdMemberSpec, Role};
use etcd_operator_backup::history::{self, Catalog, Moment, TimeZone};
use etcd_operator_backup::{DiskReserve, Store};
use etcd_operator_test_etcd::Member;
use serde_json::{Value, json};

use super::harness::{Agent, Bed};
use super::{seat, spec};
use crate::wait::{PATIENCE, eventually};

/// A node whose agent records `etcd`.
struct Node<'a> {
    bed: &'a Bed,
    name: &'static str,
    member: String,
    address: SocketAddr,
    _agent: Agent,
}

impl<'a> Node<'a> {
    async fn join(bed: &'a Bed, name: &'static str, etcd: &Member) -> Self {
        let status = bed.client(etcd).await.status(PATIENCE).await.unwrap();
        let mut seat = seat();
        seat.order.member_name = format!("{name}-1");
        seat.order.client_url.clone_from(&etcd.url);
        seat.order.cluster_id = Some(status.cluster_id.to_string());
        seat.order.peer_url = format!("https://127.0.0.2:{}", crate::ports::port());
        seat.probe_port = crate::ports::port();
        let address = seat.handover_address().unwrap();
        let member = format!("kube-etcd-{name}");
        let spec =
            EtcdMemberSpec { node_name: name.into(), seat: Some(seat), ..spec(Role::Member) };
        let agent = bed.agent_on(name);
        bed.create(&member, spec).await;
        bed.certify(&member).await;
        Self { bed, name, member, address, _agent: agent }
    }

    async fn record(&self, mut request: Value) {
        request["name"] = "default".into();
        request["windowSeconds"] = 600.into();
        request["clusterUID"] = "58e1".into();
        self.bed.patch(&self.member, json!({"recordings": [request]})).await;
    }

    async fn report(&self, what: &str, is_it: impl Fn(&Recording) -> bool) -> Recording {
        let find = |member: &EtcdMember| {
            member.status.as_ref()?.recordings.first().cloned().filter(&is_it)
        };
        find(&self.bed.wait(&self.member, what, |member| find(member).is_some()).await).unwrap()
    }

    /// Returns the first revision of the copy.
    async fn take_first_snapshot(&self) -> i64 {
        self.report("the request for a snapshot", |copy| copy.needs_snapshot).await;
        let run = json!({
            "name": "default", "id": self.name, "keep": 0, "clusterUID": "58e1",
            "timeoutSeconds": PATIENCE.as_secs(),
        });
        self.bed.patch(&self.member, json!({"backups": [run]})).await;
        self.report("a window", |copy| !copy.windows.is_empty()).await.windows[0].first_revision
    }

    fn store(&self) -> Store {
        let dir = format!("{}/operator/etcd-system/kube-etcd/backups/default", self.name);
        Store::directory(&self.bed.path(&dir)).unwrap()
    }

    /// Writes a revision, and waits until the copy has it and every one since `first`.
    async fn assert_continues(&self, etcd: &Member, first: i64) -> i64 {
        self.report("the history", |copy| {
            copy.windows.first().is_some_and(|window| window.first_revision == first)
                && copy.reason.is_empty()
                && copy.copy_error.is_empty()
        })
        .await;
        let client = self.bed.client(etcd).await;
        client.put(self.name, vec![b'x'], PATIENCE).await.unwrap();
        let (_, last) = client.revision(PATIENCE).await.unwrap();
        let store = self.store();
        let has_it = || async {
            Catalog::of(&store).await.unwrap().segments.keys().any(|segment| segment.last >= last)
        };
        eventually("the revision is recorded", has_it).await;
        let space = DiskReserve::new(self.bed.path(""), 0);
        for revision in first..=last {
            let out = self.bed.path(&format!("{}-{revision}.db", self.name));
            let moment = Moment::Revision(revision);
            history::extract(&store, moment, &TimeZone::UTC, &out, &space).await.unwrap();
        }
        last
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and Kubernetes; long"]
async fn the_history_outlives_the_nodes_that_have_recorded_it() {
    let bed = Bed::up().await;
    let etcd = bed.boot();
    bed.client(&etcd).await.put("key", vec![b'x'], PATIENCE).await.unwrap();
    let cp1 = Node::join(&bed, "cp1", &etcd).await;
    cp1.record(json!({})).await;
    let first = cp1.take_first_snapshot().await;
    cp1.assert_continues(&etcd, first).await;

    // A new node takes no snapshot of its own.
    let cp2 = Node::join(&bed, "cp2", &etcd).await;
    cp2.record(json!({"copyFrom": cp1.address})).await;
    cp1.record(json!({"offer": true})).await;
    cp2.assert_continues(&etcd, first).await;
    assert_only_clients_of_etcd_are_served(&bed, &cp1).await;
    cp2.record(json!({})).await;
    cp1.record(json!({})).await;
    eventually("the port is closed", || async { TcpStream::connect(cp1.address).is_err() }).await;
    drop(cp1);

    // A node that cannot connect says so and records. Later it replaces its own copy.
    let cp3 = Node::join(&bed, "cp3", &etcd).await;
    cp3.record(json!({"copyFrom": cp2.address})).await;
    let port = format!("open TCP port {}", cp2.address.port());
    cp3.report("the failure", |copy| copy.copy_error.contains(&port)).await;
    assert!(cp3.take_first_snapshot().await > first);
    cp2.record(json!({"offer": true})).await;
    cp3.assert_continues(&etcd, first).await;
    assert_eq!(Catalog::of(&cp3.store()).await.unwrap().backups.len(), 1);
}

/// A client that trusts any server gets no byte without a certificate.
async fn assert_only_clients_of_etcd_are_served(bed: &Bed, node: &Node<'_>) {
    let pki = bed.path(&format!("{}/operator/etcd-system/kube-etcd/pki", node.name));
    let own = etcd_operator_etcd::client::Tls::read(&pki).unwrap();
    let is_served = |identity| {
        let config = etcd_operator_tls::insecure_client_config(identity).unwrap();
        let connection = rustls::ClientConnection::new(config.into(), node.address.ip().into());
        let socket = TcpStream::connect(node.address).unwrap();
        let mut stream = rustls::StreamOwned::new(connection.unwrap(), socket);
        std::io::Write::write_all(&mut stream, b"\x07default").is_ok()
            && std::io::Read::read_exact(&mut stream, &mut [0; 8]).is_ok()
    };
    assert!(is_served(Some((&own.cert[..], &own.key[..]))));
    assert!(!is_served(None));
    let other = rcgen::generate_simple_self_signed(["other".to_owned()]).unwrap();
    let (certificate, key) = (other.cert.pem(), other.signing_key.serialize_pem());
    assert!(!is_served(Some((certificate.as_bytes(), key.as_bytes()))));
}
