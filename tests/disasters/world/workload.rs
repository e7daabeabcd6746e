//! The clients' requests. Every value is unique, so no two histories have the same put.

use etcd_client::{
    AlarmAction, AlarmOptions, AlarmType, Compare, CompareOp, DeleteOptions, PutOptions, Txn, TxnOp,
};

use super::client::{Client, tolerate};
use crate::random::Random;

/// Every value starts with this.
pub const VALUE_PREFIX: &str = "value-";
/// The key of the nested put under NOSPACE.
pub const AMBIGUOUS_KEY: &[u8] = b"/nested";
/// `rebuild` reads this object to learn what kind of cluster it has. It may write the object again,
/// which changes no byte of this form.
pub const ETCD_CLUSTER: [&str; 2] = [
    "/registry/etcd.database.coreos.com/etcdclusters/kube-system/kube-etcd",
    r#"{"metadata":{"name":"kube-etcd","namespace":"kube-system"},"spec":{"selfHosted":{}}}"#,
];
const KUBE_SYSTEM_KEY: &str = "/registry/namespaces/kube-system";
/// No lease expires during a test.
const LEASE_SECONDS: i64 = 86_400;

/// The kind of the latest request that names a key. A deletion is logged even if it deletes nothing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LastRequest {
    Put,
    Deletion,
}

pub struct Workload {
    pub last_request: LastRequest,
    random: Random,
    values_made: usize,
}

impl Workload {
    pub fn new(random: Random) -> Self {
        Self { last_request: LastRequest::Put, random, values_made: 0 }
    }

    /// The clients of another cluster, whose values are their own too.
    pub fn foreign(mut random: Random) -> Self {
        Self { values_made: random.within(1 << 20..=1 << 40), ..Self::new(random) }
    }

    pub fn create_etcd_cluster(client: &Client) {
        let [key, object] = ETCD_CLUSTER;
        client.call(async |mut etcd| etcd.put(key, object, None).await);
    }

    /// Stores the Namespace as an API server does: in protobuf, inside a `runtime.Unknown`.
    pub fn create_kube_system(client: &Client, uid: &str) {
        let kind = [field(1, b"v1"), field(2, b"Namespace")].concat();
        let metadata = [field(1, b"kube-system"), field(5, uid.as_bytes())].concat();
        let object = [b"k8s\0".to_vec(), field(1, &kind), field(2, &field(1, &metadata))].concat();
        client.call(async |mut etcd| etcd.put(KUBE_SYSTEM_KEY, object.clone(), None).await);
    }

    /// Both objects get a new UID, so that the new cluster shares no write with the lost one.
    pub fn install_again(client: &Client, uid: &str) {
        Self::create_kube_system(client, uid);
        let [key, object] = ETCD_CLUSTER;
        let object = object.replace(r#""name":"#, &format!(r#""uid":"{uid}","name":"#));
        client.call(async |mut etcd| etcd.put(key, &*object, None).await);
    }

    /// Adds an entry of this size to the log, and changes no key.
    pub fn pad_log(client: &Client, bytes: usize) {
        let never = Compare::version("none", CompareOp::Greater, 0);
        send(
            client,
            &Txn::new().when([never]).and_then([TxnOp::put("none", vec![1; bytes], None)]),
        );
    }

    /// Sends so many requests, of which the first is a put.
    pub fn write(&mut self, client: &Client, count: usize) {
        self.put(client, PutOptions::new());
        for _ in 1..count {
            match self.random.within(1..=20) {
                1 => self.use_lease(client),
                2 => self.delete_range(client),
                3..=5 => self.delete(client),
                6..=10 => self.create_or_replace(client),
                _ => self.put(client, PutOptions::new()),
            }
        }
    }

    /// Raises NOSPACE, sends requests that etcd logs and mostly rejects, and disarms the alarm.
    pub fn write_without_space(&mut self, client: &Client) {
        set_alarm(client, AlarmAction::Activate);
        self.put(client, PutOptions::new());
        self.delete(client);
        self.create_or_replace(client);
        let inner = Txn::new().and_then([TxnOp::put(AMBIGUOUS_KEY, self.value(), None)]);
        send(client, &Txn::new().and_then([TxnOp::txn(inner)]));
        set_alarm(client, AlarmAction::Deactivate);
    }

    fn put(&mut self, client: &Client, options: PutOptions) {
        self.last_request = LastRequest::Put;
        let key = self.key();
        let value = self.value();
        client.call(async |mut etcd| {
            tolerate("space exceeded", etcd.put(&*key, &*value, Some(options.clone())).await)
        });
    }

    fn delete(&mut self, client: &Client) {
        self.last_request = LastRequest::Deletion;
        let key = self.key();
        client.call(async |mut etcd| etcd.delete(&*key, None).await);
    }

    fn delete_range(&mut self, client: &Client) {
        self.last_request = LastRequest::Deletion;
        let range = TxnOp::delete(self.prefix(), Some(DeleteOptions::new().with_prefix()));
        send(client, &Txn::new().and_then([range]));
    }

    /// A transaction whose outcome depends on the state.
    fn create_or_replace(&mut self, client: &Client) {
        self.last_request = LastRequest::Put;
        let key = self.key();
        let replacement = TxnOp::put(format!("{key}/new"), self.value(), None);
        let transaction = Txn::new()
            .when([Compare::mod_revision(&*key, CompareOp::Equal, 0)])
            .and_then([TxnOp::put(&*key, self.value(), None)])
            .or_else([TxnOp::delete(&*key, None), replacement]);
        send(client, &transaction);
    }

    fn use_lease(&mut self, client: &Client) {
        let lease = client.call(async |mut etcd| etcd.lease_grant(LEASE_SECONDS, None).await).id();
        self.put(client, PutOptions::new().with_lease(lease));
        if self.random.one_in(2) {
            client.call(async |mut etcd| tolerate("not found", etcd.lease_revoke(lease).await));
        }
    }

    fn prefix(&mut self) -> String {
        format!("/{}/", self.random.within(1..=6))
    }

    fn key(&mut self) -> String {
        format!("{}{}", self.prefix(), self.random.within(1..=4))
    }

    /// A page holds several values, so a few writes make a tree. Some values fill a page of their own.
    fn value(&mut self) -> String {
        self.values_made += 1;
        let sizes = if self.random.one_in(12) { 8200..=12_000 } else { 0..=900 };
        format!("{VALUE_PREFIX}{}-{}", self.values_made, "x".repeat(self.random.within(sizes)))
    }
}

/// A field of a protobuf message, with less than 128 bytes.
fn field(number: u8, content: &[u8]) -> Vec<u8> {
    [&[(number << 3) | 2, content.len() as u8], content].concat()
}

fn send(client: &Client, transaction: &Txn) {
    client.call(async |mut etcd| tolerate("space exceeded", etcd.txn(transaction.clone()).await));
}

/// NOSPACE applies to the whole cluster, whichever member it names.
fn set_alarm(client: &Client, action: AlarmAction) {
    let mut options = AlarmOptions::new();
    options.with_member(1);
    client
        .call(async |mut etcd| etcd.alarm(action, AlarmType::Nospace, Some(options.clone())).await);
}
