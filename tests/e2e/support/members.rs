//! Queries etcd's members directly and moves their leadership.

use std::time::Duration;

use etcd_operator_bed::{bootkube, node};
use etcd_operator_etcd::client::CALL_TIMEOUT;
use serde_json::Value;

use super::Fixture;

impl Fixture {
    /// The sorted names of etcd's members, from the first endpoint that answers.
    #[must_use]
    pub fn members(&self) -> Vec<String> {
        let endpoints = [self.endpoints(), vec![self.boot_endpoint()]].concat();
        let list = |endpoint: &String| {
            self.call_etcd(endpoint, async |etcd| etcd.member_list(CALL_TIMEOUT).await.ok())
        };
        let mut answer = None;
        // A member that is starting refuses the connection, and one without a leader may time out.
        self.until("an etcd member answers", Duration::from_secs(120), || {
            answer = endpoints.iter().find_map(list);
            answer.is_some()
        });
        let mut names: Vec<String> =
            answer.unwrap().members.into_iter().map(|member| member.name).collect();
        names.sort();
        names
    }

    /// Waits until bootkube's Service has an endpoint for each of these members, and a client on a
    /// node gets their names through it.
    pub fn until_service_lists(&self, names: &[&str]) {
        let selector = "--selector=kubernetes.io/service-name=etcd-service";
        let readiness = "--output=jsonpath={.items[*].endpoints[*].conditions.ready}";
        self.until("etcd-service selects the members", Duration::from_secs(300), || {
            let listed = self.bed.kubectl(&["get", "endpointslices", "-A", selector, readiness]);
            listed.is_ok_and(|ready| ready.matches("true").count() == names.len())
        });
        let script = format!(
            "cd /etc/kubernetes/pki && etcdctl --endpoints https://{}:2379 --cacert etcd/ca.crt \
             --cert apiserver-etcd-client.crt --key apiserver-etcd-client.key member list",
            bootkube::SERVICE_IP
        );
        let client_node = self.bed.options().all().pop().unwrap();
        self.until("etcd-service lists the members", Duration::from_secs(300), || {
            let table = node::exec(&client_node, &["bash", "-c", &script]).unwrap_or_default();
            let mut listed = Vec::from_iter(table.lines().filter_map(|row| row.split(", ").nth(2)));
            listed.sort_unstable();
            listed == names
        });
    }

    /// Waits until all members have the same keyspace hash, and returns their cluster ID.
    #[must_use]
    pub fn agreed_cluster(&self) -> u64 {
        let mut cluster = None;
        self.until("all members have the same hash", Duration::from_secs(120), || {
            let hash = |endpoint: &String, revision: &str| {
                let text = self
                    .bed
                    .etcdctl(endpoint, &["endpoint", "hashkv", "--rev", revision, "-w", "json"])
                    .ok()?;
                Some(serde_json::from_str::<Value>(&text).ok()?[0]["HashKV"].clone())
            };
            let endpoints = self.endpoints();
            let Some(first) = endpoints.first().and_then(|endpoint| hash(endpoint, "0")) else {
                return false;
            };
            let revision = first["header"]["revision"].to_string();
            // A concurrent compaction changes the hash, so the compact revisions must match too.
            let hashes: Vec<_> =
                endpoints.iter().filter_map(|endpoint| hash(endpoint, &revision)).collect();
            let key = |hash: &Value| {
                (
                    hash["header"]["cluster_id"].as_u64(),
                    hash["hash"].as_u64(),
                    hash["compact_revision"].as_i64(),
                )
            };
            cluster = hashes.first().and_then(|first| first["header"]["cluster_id"].as_u64());
            hashes.len() == endpoints.len()
                && hashes.iter().all(|other| key(other) == key(&hashes[0]))
        });
        cluster.expect("a cluster ID")
    }

    /// The status of the member at an endpoint, or `Null` if it does not answer.
    #[must_use]
    pub fn endpoint_status(&self, endpoint: &str) -> Value {
        let answer = self.bed.etcdctl(endpoint, &["endpoint", "status", "-w", "json"]);
        let status: Value =
            answer.ok().and_then(|t| serde_json::from_str(&t).ok()).unwrap_or_default();
        status[0]["Status"].clone()
    }

    fn leads(&self, endpoint: &str) -> bool {
        let status = self.endpoint_status(endpoint);
        status["leader"].is_u64() && status["leader"] == status["header"]["member_id"]
    }

    /// The client URLs of all possible seats.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.bed.options().all().iter().map(|n| n.url(2379)).collect()
    }

    /// The node whose member leads.
    #[must_use]
    pub fn leader(&self) -> String {
        let nodes = self.bed.options().all();
        let mut leader = None;
        // The leadership may move while the members are asked in turn.
        self.until("a member leads", Duration::from_secs(30), || {
            leader = nodes.iter().find(|n| self.leads(&n.url(2379)));
            leader.is_some()
        });
        leader.expect("a leader").name.clone()
    }

    /// Makes the member at this endpoint the leader.
    pub fn make_leader(&self, endpoint: &str) {
        let of_worker = Vec::from_iter(self.bed.options().worker().map(|node| node.url(2379)));
        let all = [self.endpoints(), of_worker, vec![self.boot_endpoint()]].concat().join(",");
        self.until(&format!("{endpoint} leads"), Duration::from_secs(60), || {
            let id = self.endpoint_status(endpoint)["header"]["member_id"].as_u64();
            self.leads(endpoint)
                || id.is_some_and(|id| {
                    self.bed.etcdctl(&all, &["move-leader", &format!("{id:x}")]).is_ok()
                })
        });
    }
}
