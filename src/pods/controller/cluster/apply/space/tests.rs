//! Fills real etcds of three versions to a small quota, and applies the planned steps until they
//! accept writes again.

use std::sync::Arc;
use std::time::Instant;

use etcd_operator_etcd::client::{EtcdClient, Tls};
use etcd_operator_etcd::dial::Grpc;
use etcd_operator_pki::Ca;
use etcd_operator_plan::{Plan, RollOutTimers, Step};
use etcd_operator_test_etcd::{Cluster, other_etcd};
use etcd_operator_types::HoldReason;
use serde_json::json;

use super::*;
use crate::args::ControllerArgs;
use crate::cluster::apply::hashes::{HashError, cache_databases};
use crate::cluster::apply::leader;
use crate::cluster::{observe, remember, testing};
use crate::context::Context;
use crate::lease::LeaseTimes;
use crate::metrics::Metrics;
use crate::state::{ClusterState, Credentials, Repairs};

const DEADLINE: Duration = Duration::from_secs(300);
const CALL: Duration = Duration::from_secs(10);
/// bbolt's databases grow by 16 MiB at a time.
const QUOTA: usize = 48 << 20;
/// Small compared with the free space that disarming requires.
const VALUE: usize = 100 << 10;

/// Three members on loopback, which are killed when this is dropped.
struct Etcds {
    cluster: Cluster,
    urls: Vec<String>,
    ca: Arc<Ca>,
    tls: Tls,
}

impl Etcds {
    /// Starts this version: `etcd`, `etcd-3.5`, `etcd-3.7`.
    fn start(version: &str) -> Self {
        etcd_operator_tls::install_provider();
        let mut cluster = Cluster::new(3, "https", &[&format!("--quota-backend-bytes={QUOTA}")]);
        let program = other_etcd(version);
        cluster.members.iter_mut().for_each(|member| member.program.clone_from(&program));
        let urls = cluster.members.iter().map(|member| member.url.clone()).collect();
        let ca = Ca::from_pem("etcd-ca", &cluster.ca.certificate, &cluster.ca.key).unwrap();
        let tls = ca.own_client("test", clock::now()).unwrap();
        Self { cluster: cluster.started(), urls, ca: Arc::new(ca), tls }
    }

    fn etcdctl(&self, args: &[&str]) -> Result<serde_json::Value, String> {
        self.cluster.members[0].try_etcdctl(args)
    }

    /// Writes until etcd reports that its quota is exceeded.
    async fn fill(&self, key: impl Fn(usize) -> String) {
        let client = EtcdClient::new(&self.urls[0], &self.tls).await.unwrap();
        let since = Instant::now();
        let mut n = 0;
        loop {
            assert!(since.elapsed() < DEADLINE, "the quota is never exceeded");
            match client.put(&key(n), vec![b'x'; VALUE], CALL).await {
                Ok(()) => n += 1,
                Err(error) if error.to_string().contains("database space exceeded") => break,
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    }

    /// The controller's view of this cluster after its pivot. Its API server is never reached.
    fn controller(&self) -> (View, ClusterState, Context) {
        let mut view = testing::view(Vec::new());
        testing::set_spec(
            &mut view,
            json!({
                "size": 3,
                "etcd": {"quotaBackendBytes": QUOTA},
                "selfHosted": {"bootMemberClientEndpoint": "https://127.0.0.1:1"},
            }),
        );
        let pivot = json!({
            "phase": "Complete",
            "bootMemberID": "000000000000000b",
            "bootRemoved": "2026-01-01T00:00:00Z",
        });
        view.status =
            serde_json::from_value(json!({"endpoints": self.urls, "pivot": pivot})).unwrap();
        view.cluster.status = Some(view.status.clone());
        view.ca = Ok(self.ca.clone());
        let mut state = testing::state();
        state.connections.set_credentials(Credentials {
            version: "1".into(),
            ca: Some(self.ca.clone()),
            tls: self.tls.clone(),
        });
        let args = ControllerArgs {
            relay_port: None,
            namespace: "ns".into(),
            holder: "a".into(),
            api: etcd_operator_client::ClientOptions::default(),
            default_repository: String::new(),
            backup_locations: Vec::new(),
            allows_unencrypted_backups: false,
            external: crate::AllowList::default(),
            scope: crate::Scope::Everything,
            lease: LeaseTimes::default(),
            learner_timeout: DEADLINE,
            replace_after: DEADLINE,
            roll_out: RollOutTimers::default(),
            metrics: Metrics::default(),
            metrics_address: None,
            standalone: false,
            binary: None,
            ca_keys: etcd_operator_node::ca_keys::CaKeys::new("/nonexistent"),
        };
        let config = kube::Config::new("http://127.0.0.1:1".parse().unwrap());
        (view, state, Context::new(args, config.try_into().unwrap(), Arc::new(Grpc)))
    }
}

/// Observes until all three members are healthy. The planner waits for a silent member only if it
/// has an EtcdMember, and these have none.
async fn observe_all_healthy(view: &mut View, state: &mut ClusterState, context: &Context) {
    let since = Instant::now();
    loop {
        view.now = clock::now();
        view.etcd = observe::etcd::read(view, &mut state.connections, &state.health)
            .await
            .map_err(Arc::new);
        remember::observation(context, view, state);
        if view.listed().iter().filter(|member| member.is_healthy()).count() == 3 {
            return;
        }
        assert!(since.elapsed() < DEADLINE, "a member stays unhealthy");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Reconciles until no alarm is raised, or the cluster is blocked. Returns the applied steps.
async fn reconcile(
    view: &mut View,
    state: &mut ClusterState,
    context: &Context,
) -> (Vec<Step>, Option<HoldReason>) {
    let since = Instant::now();
    let mut steps = Vec::new();
    loop {
        assert!(since.elapsed() < DEADLINE, "no end: {steps:?}");
        observe_all_healthy(view, state, context).await;
        let now = observe::observed(context, view, state);
        if now.space.full.is_empty() {
            return (steps, None);
        }
        let done = match etcd_operator_plan::plan(&now) {
            Plan::Do(step) => {
                let ClusterState { connections, maintenance, .. } = state;
                let done = match &step {
                    Step::Compact => compact(view, connections, maintenance).await,
                    Step::Defragment { member } => {
                        defragment(view, connections, maintenance, *member).await
                    }
                    Step::DisarmNoSpace { member } => {
                        disarm(view, connections, maintenance, *member).await
                    }
                    Step::MoveLeader { from, to } => {
                        leader::transfer(view, connections, *from, *to).await
                    }
                    other => panic!("{other:?}"),
                };
                (done.unwrap() == Applied::Done).then_some(step)
            }
            Plan::Wait { .. } => None,
            Plan::Hold { reason, .. } => return (steps, Some(reason)),
            Plan::Done => panic!("the alarm is raised: {now:?}"),
        };
        steps.extend(done);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn defragments_all_with_the_leader_last(steps: &[Step]) -> bool {
    let kinds: Vec<&str> =
        steps.iter().map(Step::kind).filter(|kind| *kind != "DisarmNoSpace").collect();
    kinds == ["Compact", "Defragment", "Defragment", "MoveLeader", "Defragment"]
}

async fn recovers_from_nospace(what: &str) {
    let etcds = Etcds::start(what);
    let (mut view, mut state, context) = etcds.controller();

    // Old revisions of one key.
    etcds.fill(|_| "key".into()).await;
    let refused = etcds.etcdctl(&["lease", "grant", "60"]).unwrap_err();
    assert!(refused.contains("database space exceeded"), "{refused}");
    let (steps, held) = reconcile(&mut view, &mut state, &context).await;
    assert!(held.is_none() && defragments_all_with_the_leader_last(&steps), "{held:?} {steps:?}");
    etcds.etcdctl(&["put", "another", "value"]).unwrap();

    // Each member reads its database once before it is hashed.
    let ClusterState { connections, health, maintenance, .. } = &mut state;
    let reading = observe::etcd::read(&view, connections, health).await.unwrap();
    let mut cut_off = reading.clone();
    cut_off.members[0].client_urls = vec!["https://127.0.0.1:1".into()];
    let failed = cache_databases(&cut_off, connections, maintenance, 1 << 10).await;
    assert!(matches!(failed, Err(HashError::Cache(..))), "{failed:?}");
    let mut have_read = Vec::new();
    while let Err(error) = cache_databases(&reading, connections, maintenance, 1 << 10).await {
        let HashError::Cached(id) = error else { panic!("{error}") };
        assert!(!have_read.contains(&id), "{id} has read its database twice");
        have_read.push(id);
    }
    assert_eq!(have_read, reading.members.iter().map(|member| member.id).collect::<Vec<_>>());

    // With current data only, nothing is defragmented, and deletes are accepted.
    for round in 0.. {
        state.maintenance.repairs = Repairs::default();
        etcds.fill(|n| format!("many-{round}-{n}")).await;
        // Free pages may have left enough space for another round.
        let (steps, held) = reconcile(&mut view, &mut state, &context).await;
        if held.is_some() {
            assert_eq!((steps, held), (vec![Step::Compact], Some(HoldReason::DatabaseFull)));
            break;
        }
    }
    etcds.etcdctl(&["del", "--prefix", "many-"]).unwrap();
    // The controller compacts again after a minute.
    state.maintenance.compaction = None;
    let (steps, held) = reconcile(&mut view, &mut state, &context).await;
    assert!(held.is_none() && defragments_all_with_the_leader_last(&steps), "{held:?} {steps:?}");
    etcds.etcdctl(&["put", "another", "value"]).unwrap();
}

#[tokio::test]
#[ignore = "needs etcd and etcd 3.5; soak; fills a database"]
async fn real_etcd_3_5_accepts_writes_again_after_nospace() {
    recovers_from_nospace("etcd-3.5").await;
}

#[tokio::test]
#[ignore = "needs etcd; long; fills a database"]
async fn real_etcd_3_6_accepts_writes_again_after_nospace() {
    recovers_from_nospace("etcd").await;
}

#[tokio::test]
#[ignore = "needs etcd and etcd 3.7; soak; fills a database"]
async fn real_etcd_3_7_accepts_writes_again_after_nospace() {
    recovers_from_nospace("etcd-3.7").await;
}

#[tokio::test]
#[ignore = "needs etcd; fills a database"]
async fn real_etcd_is_compacted_at_the_newest_observed_revision() {
    let etcds = Etcds::start("etcd");
    let (mut view, mut state, context) = etcds.controller();
    observe_all_healthy(&mut view, &mut state, &context).await;
    etcds.etcdctl(&["put", "key", "value"]).unwrap();
    observe_all_healthy(&mut view, &mut state, &context).await;

    // One member lags at the observation, and a write follows the observation.
    let members = &mut view.etcd.as_mut().unwrap().members;
    let statuses = members.iter_mut().filter_map(|member| member.status.as_mut());
    statuses.min_by_key(|status| status.revision).unwrap().revision = 1;
    let newest = view.statuses().map(|status| status.revision).max().unwrap();
    etcds.etcdctl(&["del", "key"]).unwrap();

    let ClusterState { connections, maintenance, .. } = &mut state;
    let since = Instant::now();
    while compact(&view, connections, maintenance).await.unwrap() == Applied::NotYet {
        assert!(since.elapsed() < DEADLINE, "the compaction is never accepted");
    }
    let read_at = |revision: i64| etcds.etcdctl(&["get", "key", &format!("--rev={revision}")]);
    assert!(read_at(newest - 1).is_err_and(|error| error.contains("has been compacted")));
    read_at(newest).unwrap();
}
