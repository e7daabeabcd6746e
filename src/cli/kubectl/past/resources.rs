//! Discovery, and requests for objects of any resource as plain JSON.

use kube::Client;
use serde_json::Value;

const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
const METADATA: &str = "application/json;g=meta.k8s.io;v=v1;as=PartialObjectMetadataList";
const JSON: &str = "application/json";
const MANAGER: &str = "fieldManager=kubectl-etcd-undelete";
const PAGE: u32 = 250;

/// A resource whose objects can be listed and created.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::kubectl) struct Resource {
    pub(in crate::kubectl) group: String,
    pub(in crate::kubectl) plural: String,
    pub(in crate::kubectl) kind: String,
    /// The preferred one first.
    pub(in crate::kubectl) versions: Vec<String>,
    pub(in crate::kubectl) short_names: Vec<String>,
    pub(in crate::kubectl) is_namespaced: bool,
}

/// The text at a JSON pointer, or an empty one.
pub(in crate::kubectl) fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// The items at a JSON pointer, or none.
pub(in crate::kubectl) fn items<'a>(object: &'a Value, pointer: &str) -> &'a [Value] {
    object.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// All resources, in the order in which kubectl resolves a name.
pub(in crate::kubectl) async fn discover(client: &Client) -> kube::Result<Vec<Resource>> {
    let mut all: Vec<Resource> = Vec::new();
    for path in ["/api", "/apis"] {
        let groups =
            send(client, http::Request::get(path).header("accept", DISCOVERY), None).await?;
        for group in items(&groups, "/items") {
            let first = all.len();
            for version in items(group, "/versions") {
                for found in items(version, "/resources") {
                    let can = |verb: &str| items(found, "/verbs").iter().any(|it| it == verb);
                    let (plural, version) =
                        (text(found, "/resource"), text(version, "/version").to_owned());
                    if let Some(known) = all.iter_mut().skip(first).find(|it| it.plural == plural) {
                        known.versions.push(version);
                    } else if can("list") && can("create") {
                        let short_names =
                            items(found, "/shortNames").iter().filter_map(Value::as_str);
                        all.push(Resource {
                            group: text(group, "/metadata/name").to_owned(),
                            plural: plural.to_owned(),
                            kind: text(found, "/responseKind/kind").to_owned(),
                            versions: vec![version],
                            short_names: short_names.map(str::to_owned).collect(),
                            is_namespaced: text(found, "/scope") == "Namespaced",
                        });
                    }
                }
            }
        }
    }
    Ok(all)
}

/// Which objects are listed.
#[derive(Clone, Copy)]
pub(in crate::kubectl) struct Selection<'a> {
    pub(in crate::kubectl) revision: i64,
    /// Empty for all.
    pub(in crate::kubectl) namespace: &'a str,
    /// Empty for all.
    pub(in crate::kubectl) name: &'a str,
    pub(in crate::kubectl) only_metadata: bool,
}

impl Resource {
    /// The name of its kind for kubectl, such as `deployment.apps`.
    pub(in crate::kubectl) fn singular(&self) -> String {
        format!("{}.{}", self.kind.to_lowercase(), self.group).trim_end_matches('.').to_owned()
    }

    fn api_version(&self, version: &str) -> String {
        format!("{}/{version}", self.group).trim_start_matches('/').to_owned()
    }

    /// The path of its objects in an API version such as `apps/v1`.
    pub(in crate::kubectl) fn path(&self, api_version: &str, namespace: &str) -> String {
        let root = if self.group.is_empty() { "api" } else { "apis" };
        match self.is_namespaced && !namespace.is_empty() {
            true => {
                format!("/{root}/{api_version}/namespaces/{}/{}", encode(namespace), self.plural)
            }
            false => format!("/{root}/{api_version}/{}", self.plural),
        }
    }

    /// The path of one object in the preferred version.
    pub(in crate::kubectl) fn path_of(&self, namespace: &str, name: &str) -> String {
        let version = self.api_version(self.versions.first().map_or("", String::as_str));
        format!("{}/{}", self.path(&version, namespace), encode(name))
    }

    /// Returns what `keep` makes of the objects at a revision. If a version needs a conversion webhook
    /// that is gone, the next one is tried.
    pub(in crate::kubectl) async fn list<T>(
        &self,
        client: &Client,
        selection: Selection<'_>,
        keep: impl Fn(Value) -> Option<T>,
    ) -> kube::Result<Vec<T>> {
        let mut result = Ok(Vec::new());
        for version in &self.versions {
            result = self.list_in(client, &self.api_version(version), selection, &keep).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    async fn list_in<T>(
        &self,
        client: &Client,
        api_version: &str,
        Selection { revision, namespace, name, only_metadata }: Selection<'_>,
        keep: impl Fn(Value) -> Option<T>,
    ) -> kube::Result<Vec<T>> {
        let mut path = format!("{}?limit={PAGE}", self.path(api_version, namespace));
        if !name.is_empty() {
            let escaped = name.replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=");
            path += &format!("&fieldSelector={}", encode(&format!("metadata.name={escaped}")));
        }
        let (mut all, mut page) =
            (Vec::new(), format!("resourceVersion={revision}&resourceVersionMatch=Exact"));
        loop {
            let request = http::Request::get(format!("{path}&{page}"));
            let mut list = send(
                client,
                request.header("accept", if only_metadata { METADATA } else { JSON }),
                None,
            )
            .await?;
            let found = list.get_mut("items").and_then(Value::as_array_mut).map(std::mem::take);
            for mut object in found.unwrap_or_default() {
                if let Some(fields) = object.as_object_mut() {
                    fields.insert("apiVersion".into(), api_version.into());
                    fields.insert("kind".into(), self.kind.as_str().into());
                }
                all.extend(keep(object));
            }
            match text(&list, "/metadata/continue") {
                "" => return Ok(all),
                token => page = format!("continue={}", encode(token)),
            }
        }
    }
}

pub(in crate::kubectl) fn encode(text: &str) -> String {
    let byte = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    text.bytes().map(byte).collect()
}

async fn send(
    client: &Client,
    request: http::request::Builder,
    body: Option<&Value>,
) -> kube::Result<Value> {
    let body = body.map(|body| body.to_string().into_bytes()).unwrap_or_default();
    client.request(request.body(body).map_err(kube::Error::HttpError)?).await
}

/// Returns `None` if the object or its resource does not exist.
pub(in crate::kubectl) async fn get(client: &Client, path: &str) -> kube::Result<Option<Value>> {
    match send(client, http::Request::get(path), None).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
        other => other.map(Some),
    }
}

pub(in crate::kubectl) async fn create(
    client: &Client,
    path: &str,
    object: &Value,
) -> kube::Result<Value> {
    send(
        client,
        http::Request::post(format!("{path}?{MANAGER}")).header("content-type", JSON),
        Some(object),
    )
    .await
}

pub(in crate::kubectl) async fn merge(
    client: &Client,
    path: &str,
    patch: &Value,
) -> kube::Result<Value> {
    let request = http::Request::patch(format!("{path}?{MANAGER}"))
        .header("content-type", "application/merge-patch+json");
    send(client, request, Some(patch)).await
}
