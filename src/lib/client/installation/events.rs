//! Reads the Events that explain a state.

use k8s_openapi::api::core::v1::Event;
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};

/// The message of an object's last warning, or of the last with this reason. Returns `None` also if
/// the Events cannot be listed, because the commands work without that permission.
pub async fn last_warning(
    client: &Client,
    object: &impl ResourceExt,
    reason: Option<&str>,
) -> Option<String> {
    let reason = reason.map(|reason| format!(",reason={reason}")).unwrap_or_default();
    let fields = format!("involvedObject.uid={},type=Warning{reason}", object.uid()?);
    let api = Api::<Event>::namespaced(client.clone(), &object.namespace()?);
    let events = api.list(&ListParams::default().fields(&fields)).await.ok()?;
    // Events that were written through events.k8s.io have no `lastTimestamp`.
    let time = |event: &Event| {
        let repeated = event.series.as_ref().and_then(|series| series.last_observed_time.as_ref());
        let precise = repeated.or(event.event_time.as_ref()).map(|time| time.0);
        precise.or(event.last_timestamp.as_ref().map(|time| time.0))
    };
    events.into_iter().max_by_key(time)?.message
}
