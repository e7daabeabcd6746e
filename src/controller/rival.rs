//! There is one datastore, and one EtcdCluster of it. A second one, as of a first try under another name, would take the members for its own, and look after them by what it
//! knows of them, which is nothing.

use std::cmp::Reverse;

use etcd_operator_api::EtcdCluster;
use etcd_operator_client::list;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};

use super::memory::Memory;
use super::outline::Outline;
use super::{Context, ControllerError, api_error};
use crate::clock;

/// How often the others are looked at, ms; while one of them is in the way, in each pass.
const LOOK_MS: u64 = 60_000;

/// Why this one is left alone; `None` = it is the one, or no datastore's.
pub(crate) async fn of(
    context: &Context,
    own: &EtcdCluster,
    memory: &mut Memory,
) -> Result<Option<String>, ControllerError> {
    if own.spec.self_hosted.is_none() {
        return Ok(None);
    }
    let now_ms = clock::now_ms();
    if memory.alone_ms.is_some_and(|at| now_ms.saturating_sub(at) < LOOK_MS) {
        return Ok(None);
    }
    // An operator that was moved finds its EtcdCluster in the namespace before.
    let api: Api<Outline> = Api::all(context.client.clone());
    // One that serves nothing does not count in another namespace.
    let counts = |cluster: &EtcdCluster| {
        cluster.namespace() == own.namespace() || progress(cluster) != [false; 3]
    };
    let all =
        list::paged(&api, &ListParams::default(), |Outline(cluster)| Some(cluster).filter(counts))
            .await;
    let all = all.map_err(api_error("listing EtcdClusters"))?;
    let found = first(&all).filter(|first| whole_name(first) != whole_name(own));
    memory.alone_ms = found.is_none().then_some(now_ms);
    Ok(found.map(|first| {
        let name = whole_name(first);
        let way = if progress(first) == [false; 3] {
            format!("delete either {name}, if it was an abandoned attempt, or this one")
        } else {
            "delete this one".into()
        };
        format!("spec.selfHosted: EtcdCluster {name} is already the cluster's own datastore, and there can be only one; {way}")
    }))
}

fn whole_name(cluster: &EtcdCluster) -> String {
    format!("{}/{}", cluster.namespace().unwrap_or_default(), cluster.name_any())
}

/// The one that has come furthest; of several the oldest.
fn first(all: &[EtcdCluster]) -> Option<&EtcdCluster> {
    let rank = |cluster: &&EtcdCluster| {
        (
            Reverse(progress(cluster)),
            cluster.metadata.creation_timestamp.clone(),
            cluster.name_any(),
        )
    };
    all.iter().filter(|cluster| cluster.spec.self_hosted.is_some()).min_by_key(rank)
}

/// Whether members of it serve the API: nobody else can take these over.
pub(crate) fn is_served(cluster: &EtcdCluster) -> bool {
    cluster.spec.self_hosted.is_some() && progress(cluster)[0]
}

/// Whether its pivot was over once (after the loss of all machines only the lineage still tells), whether it has members, and whether it could have some.
fn progress(cluster: &EtcdCluster) -> [bool; 3] {
    let status = cluster.status.clone().unwrap_or_default();
    let pivot = status.pivot.unwrap_or_default();
    [
        status.lineage > 1 || pivot.boot_removed.is_some(),
        status.phase == "Running",
        pivot.preflight_id.is_some(),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_datastore_is_that_of_the_one_with_members_or_of_the_oldest() {
        let of = |name: &str, year: u32, phase: &str| -> EtcdCluster {
            let made = format!("{year}-01-01T00:00:00Z");
            let spec = json!({"size": 3, "selfHosted": {"bootMemberClientEndpoint": "https://10.0.0.1:12379"}});
            let object = json!({"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdCluster",
                "metadata": {"name": name, "creationTimestamp": made}, "spec": spec, "status": {"phase": phase}});
            serde_json::from_value(object).unwrap()
        };
        let name = |all: &[EtcdCluster]| first(all).map(|first| first.name_any());
        assert_eq!(name(&[of("b", 2025, "Creating"), of("a", 2026, "Creating")]), Some("b".into()));
        assert_eq!(name(&[of("b", 2025, "Creating"), of("a", 2026, "Running")]), Some("a".into()));
        // All machines were lost, and its pivot is made anew.
        let mut again = of("a", 2026, "");
        again.status.get_or_insert_default().lineage = 2;
        assert_eq!(name(&[of("b", 2025, "Running"), again]), Some("a".into()));
        let mut other = of("c", 2024, "Running");
        other.spec.self_hosted = None;
        assert_eq!(name(&[other]), None);
    }
}
