//! Fault injection into calls to etcd.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_etcd::client::{HashKv, HeldWatch, MemberStatus, Members, Snapshot, Tls};
use etcd_operator_etcd::dial::{Answer, Dial, Endpoint, Grpc, Out};
use etcd_operator_types::{ClusterId, MemberId};
use futures::future::BoxFuture;

use crate::injector::FaultInjector;

/// Dials etcd endpoints whose calls pass through the injector.
#[derive(Clone, Debug)]
pub struct FaultyDialer(pub FaultInjector);

struct FaultyEndpoint {
    inner: Arc<dyn Endpoint>,
    injector: FaultInjector,
}

impl Dial for FaultyDialer {
    fn etcd<'a>(&'a self, url: &'a str, tls: &'a Tls) -> Answer<'a, Arc<dyn Endpoint>> {
        Box::pin(async move {
            let inner = Grpc.etcd(url, tls).await?;
            Ok(Arc::new(FaultyEndpoint { inner, injector: self.0.clone() }) as Arc<dyn Endpoint>)
        })
    }

    fn peer_hash<'a>(
        &'a self,
        peer_url: &'a str,
        tls: &'a Tls,
        cluster: ClusterId,
        revision: i64,
    ) -> Answer<'a, HashKv> {
        Box::pin(async move {
            self.0.call("PeerHash", Grpc.peer_hash(peer_url, tls, cluster, revision)).await
        })
    }

    fn is_closed(&self, address: SocketAddr) -> BoxFuture<'_, bool> {
        // No fault is injected here: the probe changes nothing and runs every few milliseconds.
        Grpc.is_closed(address)
    }
}

impl FaultyEndpoint {
    fn call<'a, T: Send + 'a>(&'a self, name: &'static str, call: Answer<'a, T>) -> Answer<'a, T> {
        Box::pin(async move { self.injector.call(name, call).await })
    }
}

impl Endpoint for FaultyEndpoint {
    fn url(&self) -> &str {
        self.inner.url()
    }

    fn member_list(&self, limit: Duration) -> Answer<'_, Members> {
        self.call("MemberList", self.inner.member_list(limit))
    }

    fn status(&self, limit: Duration) -> Answer<'_, MemberStatus> {
        self.call("Status", self.inner.status(limit))
    }

    fn get<'a>(
        &'a self,
        key: &'a str,
        limit: Duration,
    ) -> Answer<'a, (ClusterId, Option<Vec<u8>>)> {
        self.call("Range", self.inner.get(key, limit))
    }

    fn member_add_learner<'a>(&'a self, peer_url: &'a str) -> Answer<'a, MemberId> {
        self.call("MemberAdd", self.inner.member_add_learner(peer_url))
    }

    fn member_promote(&self, id: MemberId) -> Answer<'_, ()> {
        self.call("MemberPromote", self.inner.member_promote(id))
    }

    fn member_remove(&self, id: MemberId) -> Answer<'_, ()> {
        self.call("MemberRemove", self.inner.member_remove(id))
    }

    fn member_update<'a>(&'a self, id: MemberId, peer_url: &'a str) -> Answer<'a, ()> {
        self.call("MemberUpdate", self.inner.member_update(id, peer_url))
    }

    fn move_leader(&self, to: MemberId) -> Answer<'_, ()> {
        self.call("MoveLeader", self.inner.move_leader(to))
    }

    fn disarm_corrupt(&self, member: MemberId) -> Answer<'_, ()> {
        self.call("Alarm", self.inner.disarm_corrupt(member))
    }

    fn disarm_no_space(&self, full: MemberId) -> Answer<'_, ()> {
        self.call("Alarm", self.inner.disarm_no_space(full))
    }

    fn compact(&self, revision: i64, limit: Duration) -> Answer<'_, ()> {
        self.call("Compact", self.inner.compact(revision, limit))
    }

    fn defragment(&self, limit: Duration) -> Answer<'_, ()> {
        self.call("Defragment", self.inner.defragment(limit))
    }

    fn enable_downgrade<'a>(&'a self, version: &'a str) -> Answer<'a, ()> {
        self.call("Downgrade", self.inner.enable_downgrade(version))
    }

    fn cancel_downgrade(&self) -> Answer<'_, ()> {
        self.call("Downgrade", self.inner.cancel_downgrade())
    }

    fn hash_kv(&self, revision: i64) -> Answer<'_, HashKv> {
        self.call("HashKV", self.inner.hash_kv(revision))
    }

    fn write_and_read<'a>(&'a self, token: &'a str) -> Answer<'a, ()> {
        self.call("WriteAndRead", self.inner.write_and_read(token))
    }

    fn hold_watch(&self) -> Answer<'_, HeldWatch> {
        self.call("Watch", self.inner.hold_watch())
    }

    fn snapshot<'a>(&'a self, out: &'a mut Out<'a>) -> Answer<'a, Snapshot> {
        self.call("Snapshot", self.inner.snapshot(out))
    }
}
