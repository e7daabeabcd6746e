//! The published list of client endpoints: ready voters only, never empty.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ObjectMeta, Patch, PatchParams};

use etcd_operator_etcd::client::MemberStatus;

use super::memory::Memory;
use super::observe::View;
use super::{Context, ControllerError, api_error, clients, members};

/// Client URLs of the voters that answer and know a leader, boot among them as long as it is listed, by IP.
pub(crate) fn ready_voters(view: &View) -> Vec<String> {
    let Ok(reading) = &view.etcd else { return view.status.endpoints.clone() };
    let mut urls: Vec<String> = reading
        .members
        .iter()
        .filter(|(m, s)| !m.is_learner && s.as_ref().is_some_and(MemberStatus::is_healthy))
        .filter_map(|(m, _)| m.client_urls.iter().find(|u| !u.contains("//127.")).cloned())
        .collect();
    urls.sort();
    if urls.is_empty() { view.status.endpoints.clone() } else { urls }
}

/// How often it is looked whether it is still what it should be, ms.
const LOOK_MS: u64 = 300_000;

/// Publishes it as ConfigMap `<cluster>-endpoints`, if it changed, or somebody changed that. Not before a seat is given: a check alone leaves nothing behind.
pub(crate) async fn publish(
    context: &Context,
    view: &View,
    memory: &mut Memory,
) -> Result<(), ControllerError> {
    let urls = ready_voters(view);
    let (published, at) = &memory.published;
    let is_known = urls == *published;
    if urls.is_empty()
        || is_known && view.now_ms.saturating_sub(*at) < LOOK_MS
        || view.seats().is_empty()
    {
        return Ok(());
    }
    let name = format!("{}-endpoints", view.name());
    let api: Api<ConfigMap> = Api::namespaced(context.client.clone(), &context.args.namespace);
    let data = BTreeMap::from([("etcd-servers".to_owned(), urls.join(","))]);
    if is_known
        && api
            .get_opt(&name)
            .await
            .map_err(api_error("reading the endpoints ConfigMap"))?
            .and_then(|map| map.data)
            .as_ref()
            == Some(&data)
    {
        memory.published = (urls, view.now_ms);
        return Ok(());
    }
    let map = ConfigMap {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            labels: Some(BTreeMap::from([(members::CLUSTER_LABEL.to_owned(), view.name())])),
            owner_references: clients::owners(view),
            ..ObjectMeta::default()
        },
        data: Some(data),
        ..ConfigMap::default()
    };
    let params = PatchParams::apply("etcd-operator").force();
    api.patch(&name, &params, &Patch::Apply(&map))
        .await
        .map_err(api_error("publishing the endpoints"))?;
    memory.published = (urls, view.now_ms);
    Ok(())
}

#[cfg(test)]
mod tests {
    use etcd_operator_etcd::client::Member;
    use etcd_operator_types::{ClusterId, MemberId};

    use super::*;
    use crate::etcd::Reading;
    use crate::structure::tests::{answer, view};

    #[test]
    fn those_that_vote_and_answer_are_published_and_the_last_ones_where_none_does() {
        let member = |id: u64, is_learner| Member {
            id: MemberId(id),
            name: format!("cp{id}-1"),
            peer_urls: Vec::new(),
            client_urls: vec![format!("https://10.0.0.{id}:2379")],
            is_learner,
        };
        let mut view = view(Vec::new());
        let members = vec![
            (member(1, false), Some(answer())),
            (member(2, true), Some(answer())),
            (member(3, false), None),
        ];
        view.etcd = Ok(Reading { cluster_id: ClusterId(1), members });
        assert_eq!(ready_voters(&view), ["https://10.0.0.1:2379"]);
        view.status.endpoints = vec!["before".into()];
        view.etcd = Err(String::new());
        assert_eq!(ready_voters(&view), ["before"]);
    }
}
