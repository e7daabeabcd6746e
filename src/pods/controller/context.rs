//! What all reconciles share.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use etcd_operator_api::{EtcdCluster, EtcdMember, EtcdRestore};
use etcd_operator_etcd::dial::Dial;
use k8s_openapi::NamespaceResourceScope;
use kube::runtime::events::{Recorder, Reporter};
use kube::{Api, Client, Resource};
use tokio::sync::{Semaphore, watch};

use crate::args::ControllerArgs;
use crate::instrumented::Instrumented;
use crate::lease::Claim;
use crate::nodes::Nodes;
use crate::recorders::Recorders;
use crate::state::ClusterState;
use crate::uploads::Uploads;

/// How many standalone clusters are reconciled at a time. The datastore never waits for them.
const CONCURRENCY: usize = 4;

type SharedState = Arc<tokio::sync::Mutex<ClusterState>>;

pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) args: ControllerArgs,
    pub(crate) recorder: Recorder,
    pub(crate) lease: Claim,
    pub(crate) nodes: Nodes,
    pub(crate) uploads: Uploads,
    pub(crate) recorders: Recorders,
    /// Each value starts a reconcile of the EtcdRestores.
    pub(crate) restore_wakeups: watch::Sender<()>,
    /// Held while a new cluster's ports are chosen, so that the next one sees them.
    pub(crate) ports: tokio::sync::Mutex<()>,
    /// A fair queue. Under kube-runtime's own limit, some clusters would never be reconciled.
    pub(crate) permits: Semaphore,
    /// How often in a row this replica has yielded the Lease because it could not reach etcd.
    pub(crate) yields: AtomicU32,
    pub(crate) dial: Arc<dyn Dial>,
    states: Mutex<HashMap<String, SharedState>>,
    is_stopping: AtomicBool,
}

impl Context {
    /// Also starts to compete for the Lease.
    pub(crate) fn new(args: ControllerArgs, client: Client, dial: Arc<dyn Dial>) -> Self {
        let reporter =
            Reporter { controller: "etcd-operator".into(), instance: Some(args.holder.clone()) };
        Self {
            lease: Claim::start(
                client.clone(),
                &args.namespace,
                &args.holder,
                args.lease,
                args.metrics.clone(),
            ),
            recorder: Recorder::new(client.clone(), reporter),
            nodes: Nodes::new(client.clone()),
            uploads: Uploads::default(),
            recorders: Recorders::default(),
            restore_wakeups: watch::Sender::new(()),
            ports: tokio::sync::Mutex::default(),
            permits: Semaphore::new(CONCURRENCY),
            yields: AtomicU32::new(0),
            dial: Arc::new(Instrumented { inner: dial, metrics: args.metrics.clone() }),
            states: Mutex::default(),
            is_stopping: AtomicBool::new(false),
            client,
            args,
        }
    }

    /// The objects of a kind in the operator's namespace.
    pub(crate) fn api<K: Resource<DynamicType = (), Scope = NamespaceResourceScope>>(
        &self,
    ) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.args.namespace)
    }

    pub(crate) fn clusters(&self) -> Api<EtcdCluster> {
        self.api()
    }

    pub(crate) fn members(&self) -> Api<EtcdMember> {
        self.api()
    }

    pub(crate) fn restores(&self) -> Api<EtcdRestore> {
        self.api()
    }

    /// The state of a cluster. Its reconcile holds the lock.
    pub(crate) fn state(&self, cluster: &str) -> SharedState {
        let mut states = self.states.lock().unwrap_or_else(PoisonError::into_inner);
        let new = || Arc::new(ClusterState::new(self.dial.clone(), self.lease.term()).into());
        states.entry(cluster.to_owned()).or_insert_with(new).clone()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// Lets no new reconcile start, and waits for the clusters' running ones. Returns the clusters'
    /// names.
    pub(crate) async fn stop(&self) -> Vec<String> {
        self.is_stopping.store(true, Ordering::SeqCst);
        let states = self.states.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for state in states.values() {
            drop(state.lock().await);
        }
        states.into_keys().collect()
    }
}
