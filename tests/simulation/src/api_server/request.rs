//! A parsed request to the API server.

use std::collections::BTreeMap;

use http::{Method, Request};
use kube::client::Body;
use serde_json::Value;

pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// An object's plural, namespace (empty if it has none) and name.
pub(super) type Key = (String, String, String);

/// A parsed request.
pub(super) struct ApiRequest {
    pub(super) method: Method,
    pub(super) plural: String,
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) is_status: bool,
    pub(super) query: BTreeMap<String, String>,
    pub(super) is_apply: bool,
    pub(super) body: Value,
}

impl ApiRequest {
    pub(super) async fn of(request: Request<Body>) -> Result<Self, BoxError> {
        let (parts, body) = request.into_parts();
        let path = parts.uri.path().trim_matches('/').to_owned();
        let mut words = path.split('/').skip(if path.starts_with("api/") { 2 } else { 3 });
        let mut next = || words.next().unwrap_or_default().to_owned();
        let mut plural = next();
        let mut namespace = String::new();
        if plural == "namespaces" {
            namespace = next();
            plural = next();
        }
        let mut name = next();
        if plural.is_empty() {
            (plural, name, namespace) = ("namespaces".to_owned(), namespace, String::new());
        }
        let is_status = next() == "status";
        let pairs =
            parts.uri.query().unwrap_or_default().split('&').filter_map(|p| p.split_once('='));
        let query =
            pairs.map(|(k, v)| (k.to_owned(), v.replace("%3D", "=").replace("%2F", "/"))).collect();
        let content = parts
            .headers
            .get(http::header::CONTENT_TYPE)
            .and_then(|v| v.to_str().ok())
            .unwrap_or_default();
        let is_apply = content.contains("apply-patch");
        let bytes = body.collect_bytes().await?;
        let body = if bytes.is_empty() { Value::Null } else { serde_json::from_slice(&bytes)? };
        Ok(Self { method: parts.method, plural, namespace, name, is_status, query, is_apply, body })
    }

    pub(super) fn is_watch(&self) -> bool {
        self.query.get("watch").is_some_and(|v| v == "true")
    }

    pub(super) fn name(&self) -> String {
        let verb = match (&self.method, self.is_watch()) {
            (_, true) => "?WATCH",
            (&Method::GET, _) => "?GET",
            (method, _) => method.as_str(),
        };
        let status = if self.is_status { "/status" } else { "" };
        format!("{verb} {}/{}{status}", self.plural, self.name)
    }

    pub(super) fn key(&self) -> Key {
        (self.plural.clone(), self.namespace.clone(), self.name.clone())
    }

    pub(super) fn selects(&self, key: &Key, object: &Value) -> bool {
        let place = key.0 == self.plural && (self.namespace.is_empty() || key.1 == self.namespace);
        let named = self.name.is_empty() || key.2 == self.name;
        let labels = self.query.get("labelSelector").and_then(|s| s.split_once('='));
        place
            && named
            && labels.is_none_or(|(k, v)| object["metadata"]["labels"][k].as_str() == Some(v))
    }
}
