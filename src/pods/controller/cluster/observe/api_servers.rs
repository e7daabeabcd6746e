//! The API servers: which members they list, and how their etcd client behaves.

use std::time::Duration;

use etcd_operator_api::member::{EtcdMember, lists_url};
use etcd_operator_client::clock;
use etcd_operator_plan::ApiServer;
use etcd_operator_plan::lifecycle::preflight::ApiServerClient;
use etcd_operator_types::{MemberId, Timestamp};
use kube::Client;

use super::relays;
use crate::cluster::view::View;
use crate::error::{Result, api_error, is_forbidden};
use crate::objects::MemberExt as _;

/// Up to this minor version the tracing interceptor replaces the one with which the etcd client
/// retries.
const TRACING_BREAKS_RETRIES: u32 = 33;
const TRACING_GATE: &str = r#"kubernetes_feature_enabled{name="APIServerTracing""#;
/// How long the gate counts as off once it was seen so. An API server may be restarted with other
/// flags.
const GATE_VALID: Duration = Duration::from_secs(120);

/// The API servers that the agents see.
pub(super) fn all(view: &View) -> Vec<ApiServer> {
    let mut servers = Vec::new();
    for member in view.node_members().filter(|_| view.etcd.is_ok()) {
        let reported = member.status.iter().flat_map(|status| &status.api_servers);
        servers.extend(reported.map(|server| api_server(view, member, &server.etcd_servers)));
    }
    servers
}

/// The members on whose node an API server uses this etcd.
pub(crate) fn local_members(view: &View) -> Vec<MemberId> {
    let clients = all(view).into_iter().filter(|server| !server.lists.is_empty());
    let member = |server: ApiServer| view.listed_member(view.member_of(server.node.as_str())?);
    clients.filter_map(member).map(|member| member.id).collect()
}

fn api_server(view: &View, member: &EtcdMember, etcd_servers: &[String]) -> ApiServer {
    let node = member.node();
    let relay = relays::installed(member).filter(|relay| relay.is_used_by(etcd_servers));
    if let Some(relay) = relay.filter(|relay| relay.healthy) {
        // What a node reported before it went down must block nothing.
        let reached = relay.members.iter().filter(|_| !view.is_away(node.as_str()));
        return ApiServer {
            lists: reached.filter_map(|id| id.parse().ok()).collect(),
            node,
            is_relayed: true,
        };
    }
    let local_boot =
        view.boot_endpoint().filter(|_| view.boot_node.as_deref() == Some(node.as_str()));
    let is_listed = |url: &String| {
        member.lists_member(etcd_servers, url)
            || local_boot == Some(url) && lists_url(etcd_servers, url)
    };
    let lists = view.listed().iter().filter(|listed| listed.client_urls.iter().any(is_listed));
    let lists: Vec<_> = lists.map(|listed| listed.id).collect();
    // An unhealthy relay reaches no member, but on etcd's own port its URL counts as the node's.
    ApiServer { is_relayed: relay.is_some() && lists.is_empty(), lists, node }
}

/// The etcd client of the API server that the controller uses, or `None` if that reports no
/// version.
///
/// `off_at` caches that the gate is off, because before the pivot the metrics can take 20 s.
pub(super) async fn etcd_client(
    client: &Client,
    off_at: &mut Option<Timestamp>,
) -> Result<Option<ApiServerClient>> {
    let version = match client.apiserver_version().await {
        Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => return Ok(None),
        other => other.map_err(api_error("reading the API server's version"))?,
    };
    // Some distributions write "33+".
    let Ok(minor) = version.minor.trim_end_matches(|c: char| !c.is_ascii_digit()).parse() else {
        return Ok(None);
    };
    if minor <= TRACING_BREAKS_RETRIES
        && off_at.is_none_or(|at| clock::now().since(at) > GATE_VALID)
    {
        let metrics =
            metrics(client).await.map_err(api_error("reading the API server's metrics"))?;
        *off_at = (!has_tracing(&metrics)).then(clock::now);
    }
    Ok(Some(ApiServerClient { minor, retries: minor > TRACING_BREAKS_RETRIES || off_at.is_some() }))
}

async fn metrics(client: &Client) -> kube::Result<String> {
    let request =
        http::Request::get("/metrics").body(Vec::new()).map_err(kube::Error::HttpError)?;
    match client.request_text(request).await {
        // Without the permission the gate is taken to have its default, so that the check cannot
        // pass unseen.
        Err(error) if is_forbidden(&error) => Ok(String::new()),
        other => other,
    }
}

/// The gate is on by default.
fn has_tracing(metrics: &str) -> bool {
    metrics
        .lines()
        .find(|line| line.starts_with(TRACING_GATE))
        .is_none_or(|line| !line.ends_with(" 0"))
}

#[cfg(test)]
mod tests {
    use etcd_operator_api::member::Role;
    use etcd_operator_types::MemberId;
    use serde_json::json;

    use super::*;
    use crate::cluster::testing::{listed, member, node, reading, view};
    use crate::state::Listed;

    #[test]
    fn an_api_server_whose_relay_is_unhealthy_is_relayed_to_no_member() {
        let mut view = view(vec![node("cp1", &["10.0.0.9"])]);
        let url = "https://127.0.0.1:2384";
        let relay =
            json!({"endpoint": url, "healthy": false, "members": [MemberId(7).to_string()]});
        let status = json!({"apiServers": [{"etcdServers": [url]}], "relay": relay});
        view.members.push(member(Role::Candidate, status));
        view.etcd = reading(vec![listed(7, None)]);
        let server = &all(&view)[0];
        assert!(server.is_relayed && server.lists.is_empty(), "{server:?}");
    }

    #[test]
    fn boot_etcd_may_be_listed_by_loopback_on_its_own_node() {
        let mut view = view(vec![node("cp1", &["10.0.0.9"])]);
        let status = json!({"apiServers": [{"etcdServers": ["https://127.0.0.1:12379"]}]});
        view.members.push(member(Role::Candidate, status));
        view.etcd = reading(vec![Listed {
            client_urls: vec!["https://10.0.0.9:12379".into()],
            ..listed(7, None)
        }]);
        assert_eq!(all(&view)[0].lists, [], "boot etcd may be elsewhere");
        view.boot_node = Some("cp1".into());
        assert_eq!(all(&view)[0].lists, [MemberId(7)]);
    }
}
