//! Creates the namespace, the witness's two CRDs and the objects that it writes.
//!
//! Setup may retry because nothing is measured yet.

use std::fmt::Write as _;
use std::time::Duration;

use hyper::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::catalog::{self, FEWEST_TYPES, Kind, NAMESPACE};
use crate::clock::{Clock, micros, sleep};
use crate::error::WitnessError;
use crate::history::Object;
use crate::http::{HttpError, Pool};

/// How long the API server may take to accept all objects.
const SETUP_TIMEOUT: Duration = Duration::from_secs(90);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of the setup.
pub struct Prepared {
    /// The served types, each with the resource version at which its watch starts.
    pub kinds: Vec<(Kind, u64)>,
    /// The objects and their API paths, in round-robin order over the types.
    pub objects: Vec<(Object, String)>,
    /// The rejected types, for `setup.log`.
    pub log: String,
}

impl Prepared {
    /// The `resource/name` and the API path of each object.
    pub fn paths(&self) -> Vec<(String, String)> {
        self.objects
            .iter()
            .map(|(object, path)| (format!("{}/{}", object.resource, object.name), path.clone()))
            .collect()
    }
}

/// Creates the objects. Server-side apply also adopts those of an earlier run.
pub async fn prepare(
    pool: &Pool,
    server: &str,
    clock: Clock,
    objects_per_type: usize,
) -> Result<Prepared, WitnessError> {
    let deadline = clock.now() + micros(SETUP_TIMEOUT);
    let setup = |reason: String| WitnessError::Setup { server: server.into(), reason };
    let mut log = String::new();

    // The pods never run, but a strict default level would reject them.
    let labels = json!({"pod-security.kubernetes.io/enforce": "privileged"});
    let namespace = json!({
        "apiVersion": "v1",
        "kind": "Namespace",
        "metadata": {"name": NAMESPACE, "labels": labels},
    });
    apply_with_retries(
        pool,
        clock,
        deadline,
        &format!("/api/v1/namespaces/{NAMESPACE}"),
        &namespace,
    )
    .await
    .map_err(|error| setup(format!("namespace {NAMESPACE}: {error}")))?;
    for definition in catalog::own_definitions() {
        let name = definition.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default();
        let path = format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{name}");
        apply_with_retries(pool, clock, deadline, &path, &definition)
            .await
            .map_err(|error| setup(format!("CustomResourceDefinition {name}: {error}")))?;
    }

    let mut kinds = Vec::new();
    for kind in catalog::kinds() {
        match prepare_kind(pool, clock, deadline, &kind, objects_per_type).await {
            Ok(from) => kinds.push((kind, from)),
            // Another Kubernetes version may lack a type. The minimum is checked below.
            Err(error) => drop(writeln!(log, "{}: {error}", kind.resource())),
        }
    }
    if kinds.len() < FEWEST_TYPES {
        eprint!("{log}");
        return Err(WitnessError::TooFewTypes { types: kinds.len() });
    }
    let objects = (0..objects_per_type)
        .flat_map(|index| {
            kinds.iter().map(move |(kind, _)| {
                let name = catalog::name(index);
                let path = format!("{}/{name}", kind.collection());
                (Object { resource: kind.resource(), name }, path)
            })
        })
        .collect();
    Ok(Prepared { kinds, objects, log })
}

/// Creates the objects of one type and returns the resource version to watch from.
async fn prepare_kind(
    pool: &Pool,
    clock: Clock,
    deadline: u64,
    kind: &Kind,
    objects: usize,
) -> Result<u64, HttpError> {
    for index in 0..objects {
        let name = catalog::name(index);
        apply_with_retries(
            pool,
            clock,
            deadline,
            &format!("{}/{name}", kind.collection()),
            &kind.manifest(&name),
        )
        .await?;
    }
    let list = format!("{}?limit=1&labelSelector={}%3Dtrue", kind.collection(), catalog::LABEL);
    let body = pool.call_within(REQUEST_TIMEOUT, Method::GET, &list, None).await?;
    #[derive(Deserialize)]
    struct List {
        metadata: Metadata,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Metadata {
        resource_version: String,
    }
    let list: List = serde_json::from_slice(&body)
        .map_err(|error| HttpError::Transport(format!("the list is not readable: {error}")))?;
    list.metadata.resource_version.parse().map_err(|error| {
        HttpError::Transport(format!(
            "resourceVersion {:?}: {error}",
            list.metadata.resource_version
        ))
    })
}

/// Applies an object until the API server accepts it. A 404 is retried only for the witness's own
/// types, whose CRDs take a moment to be served.
async fn apply_with_retries(
    pool: &Pool,
    clock: Clock,
    deadline: u64,
    path: &str,
    object: &Value,
) -> Result<(), HttpError> {
    let query = format!("{path}?fieldManager=etcd-witness&force=true");
    loop {
        let body = ("application/apply-patch+yaml", object.to_string().into_bytes());
        let Err(error) =
            pool.call_within(REQUEST_TIMEOUT, Method::PATCH, &query, Some(body)).await.map(drop)
        else {
            return Ok(());
        };
        let is_permanent = match &error {
            HttpError::Status { code: 404, .. } => !path.contains(catalog::OWN_GROUP),
            HttpError::Status { code: 400 | 405 | 415 | 422, .. } => true,
            HttpError::Status { .. }
            | HttpError::Connect(_)
            | HttpError::Transport(_)
            | HttpError::Timeout(_) => false,
        };
        if is_permanent || error.is_certificate_error() || clock.now() > deadline {
            return Err(error);
        }
        sleep(Duration::from_millis(200)).await;
    }
}
