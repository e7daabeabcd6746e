//! Reads etcd's member list, and each member's status.

use std::time::Duration;

use etcd_operator_api::EtcdCluster;
use etcd_operator_client::clock;
use etcd_operator_etcd::client::{Member, Members};
use etcd_operator_etcd::dial::Endpoint;
use etcd_operator_plan::{Etcd, EtcdHealth, ListedMember, Unreachable};
use etcd_operator_types::{ClusterId, MemberId, url};
use futures::future::join_all;
use kube::{Resource as _, ResourceExt as _};

use super::maintenance;
use crate::cluster::view::View;
use crate::error::{CaError, ReadError};
use crate::mode;
use crate::objects::MemberExt as _;
use crate::state::{Connections, Health, Listed, READ_TIMEOUT, Reading};

/// A learner that is starting accepts connections long before it responds, and would delay every
/// reconcile.
const STARTING_TIMEOUT: Duration = Duration::from_millis(200);
/// The API servers' `--etcd-prefix` in Kubernetes and in OpenShift.
const PREFIXES: [&str; 2] = ["registry", "kubernetes.io"];

pub(crate) async fn read(
    view: &View,
    connections: &mut Connections,
    health: &Health,
) -> Result<Reading, ReadError> {
    if let Some(error) = view.credentials_error() {
        return Err(ReadError::Ca(error.clone()));
    }
    connections.loopback = None;
    // Another boot etcd may have started at the old one's endpoint.
    let unrecorded = unrecorded_endpoints(view, connections).await;
    let endpoints = if unrecorded.is_empty() { view.endpoints() } else { unrecorded };
    let mut list = match connections.member_list(&endpoints, cluster_id(view)).await {
        Ok(list) => list,
        Err(error) => list_over_loopback(view, connections).await.ok_or(error)?,
    };
    if !view.mode.uses_node_addresses {
        list.members.iter_mut().for_each(keep_own_address);
    }
    Ok(statuses(list, connections, health).await)
}

/// Asks a sole member whose node has another address. If it responds, the later calls of this
/// reconcile go over loopback too.
async fn list_over_loopback(view: &View, connections: &mut Connections) -> Option<Members> {
    let loopback = mode::loopback_endpoint(&view.members)?;
    let list = connections.member_list(std::slice::from_ref(&loopback), cluster_id(view)).await;
    let list = list.ok().filter(|list| list.members.len() == 1)?;
    connections.loopback = Some(loopback);
    Some(list)
}

/// Drops the other client URLs of an adopted member. An order accepts no host name, and at a
/// loopback address a relay would connect to itself.
fn keep_own_address(member: &mut Member) {
    let ip = |url: &String| url::strict_address(url).map(|address| address.ip());
    let own = Vec::from_iter(member.peer_urls.iter().filter_map(ip));
    let is_own = |url: &String| ip(url).is_some_and(|ip| own.contains(&ip));
    if member.client_urls.iter().any(is_own) {
        member.client_urls.retain(is_own);
    }
}

/// The only cluster whose responses count. A standalone cluster's ID is known before its bootstrap.
fn cluster_id(view: &View) -> Option<ClusterId> {
    let ordered = view.orders().find_map(|order| order.cluster_id.as_ref());
    let planned = ordered.or(view.status.founding.as_ref().map(|first| &first.cluster_id));
    view.status.cluster_id.as_ref().or(planned.filter(|_| view.mode.bootstraps))?.parse().ok()
}

async fn statuses(list: Members, connections: &mut Connections, health: &Health) -> Reading {
    let Members { cluster_id, members } = list;
    let mut calls = Vec::new();
    for member in members {
        let client = match member.client_urls.first() {
            Some(url) => connections.client(url).await.ok(),
            None => None,
        };
        let is_starting = member.is_learner && health.is_starting(member.id, clock::now());
        let timeout = if is_starting { STARTING_TIMEOUT } else { READ_TIMEOUT };
        calls.push(async move {
            let response = match client {
                Some(client) => Some(client.status(timeout).await),
                None => None,
            };
            let error =
                response.as_ref().and_then(|response| Some(response.as_ref().err()?.kind()));
            let own = response
                .and_then(Result::ok)
                .filter(|status| status.cluster_id == cluster_id && status.member_id == member.id);
            Listed { error, ..Listed::new(member, own) }
        });
    }
    let is_over_loopback = connections.loopback.is_some();
    Reading { cluster_id, members: join_all(calls).await, is_over_loopback }
}

/// Finds the datastore's members after its EtcdCluster and EtcdMembers were deleted and re-created.
/// Only an etcd that holds this very EtcdCluster counts.
async fn unrecorded_endpoints(view: &View, connections: &mut Connections) -> Vec<String> {
    let mut found = Vec::new();
    if !view.mode.serves_api || view.status.cluster_id.is_some() || !view.seats().is_empty() {
        return found;
    }
    let uid = view.cluster.uid().unwrap_or_default();
    for node in &view.nodes {
        if !view.member_of(&node.name_any()).is_some_and(|member| member.is_etcd_running()) {
            continue;
        }
        for url in view.client_urls(node) {
            if let Ok(client) = connections.client(&url).await
                && holds(client.as_ref(), &view.cluster, &uid).await
            {
                found.push(url);
            }
        }
    }
    found
}

/// Whether an etcd stores this EtcdCluster, with this text in it.
pub(crate) async fn holds(etcd: &dyn Endpoint, cluster: &EtcdCluster, text: &str) -> bool {
    let (group, plural) = (EtcdCluster::group(&()), EtcdCluster::plural(&()));
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    for prefix in PREFIXES {
        let key = format!("/{prefix}/{group}/{plural}/{namespace}/{name}");
        let value = etcd.get(&key, READ_TIMEOUT).await.ok().and_then(|(_, value)| value);
        if value.is_some_and(|value| String::from_utf8_lossy(&value).contains(text)) {
            return true;
        }
    }
    false
}

/// The member list as the planner's input.
pub(super) fn members(view: &View, health: &Health) -> Etcd {
    let error = match &view.etcd {
        Ok(reading) => {
            let slow = maintenance::slow_members(view);
            let local = super::api_servers::local_members(view);
            let members =
                reading.members.iter().map(|it| listed(it, health, &slow, &local)).collect();
            return Etcd::Known { cluster: reading.cluster_id, members };
        }
        Err(error) => error,
    };
    // Until etcd has been seen, only boot etcd could have responded.
    let (why, cause) = match (
        view.credentials_error(),
        view.boot_endpoint().filter(|_| view.status.cluster_id.is_none()),
    ) {
        (Some(error), _) if matches!(**error, CaError::NotSignedYet) => {
            (error.to_string(), Unreachable::Certificate)
        }
        (Some(error), _) => (error.to_string(), Unreachable::Ca),
        (None, Some(endpoint)) if error.is_distrust() => {
            let secret = view.cluster.spec.ca_secret().to_owned();
            (error.to_string(), Unreachable::Distrust { endpoint: endpoint.to_owned(), secret })
        }
        (None, Some(_)) => (error.to_string(), Unreachable::Boot),
        (None, None) => (with_keepers_reports(view, error), Unreachable::Members),
    };
    Etcd::Unknown { why, cause }
}

/// The error, followed by the reports of the keepers that run no etcd. These name its cause.
fn with_keepers_reports(view: &View, error: &ReadError) -> String {
    let mut parts = vec![error.to_string()];
    for member in view.seats() {
        if let Some(report) = member.why_stopped() {
            parts.push(format!("the keeper on {} reports {report}", member.spec.node_name));
        }
    }
    parts.join("; ")
}

fn listed(member: &Listed, health: &Health, slow: &[MemberId], local: &[MemberId]) -> ListedMember {
    let lag = health.lag(member.id).map_or((u64::MAX, None), |lag| lag.effective);
    ListedMember {
        id: member.id,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        is_learner: member.is_learner,
        is_slow: slow.contains(&member.id),
        has_api_server: local.contains(&member.id),
        health: match &member.status {
            None => EtcdHealth::Unknown,
            Some(status) if !status.is_healthy() => EtcdHealth::Unhealthy,
            Some(_) => EtcdHealth::Healthy { is_leader: member.is_leader(), lag },
        },
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_adopted_member_is_known_by_its_own_address_alone() {
        let urls = ["127.0.0.1", "192.0.2.1", "cp1"].map(|host| format!("https://{host}:2379"));
        let mut member = super::Member {
            id: super::MemberId(1),
            name: "cp1".into(),
            peer_urls: vec!["https://192.0.2.1:2380".into()],
            client_urls: urls.to_vec(),
            is_learner: false,
        };
        super::keep_own_address(&mut member);
        assert_eq!(member.client_urls, ["https://192.0.2.1:2379"]);
    }
}
