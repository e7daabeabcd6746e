//! A simulated Kubernetes API with resourceVersions, conflicts, subresources, server-side apply and
//! watches. It responds only while an API server of the world reaches etcd, and each write is a
//! write to that etcd.

mod request;
mod store;

use std::time::Duration;
pub(crate) use store::Store;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream;
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use kube::client::Body;
use request::{ApiRequest, BoxError};
use serde_json::{Value, json};
use store::Refused;

use crate::calls::Calls;
use crate::{SharedWorld, lock};

type AnyBody = UnsyncBoxBody<Bytes, BoxError>;

/// The latency of a call.
const LATENCY: Duration = Duration::from_millis(4);
/// How long a request waits for an etcd that does not answer.
const ETCD_WAITS: Duration = Duration::from_secs(7);

/// One process's connection to the API.
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) store: Store,
    pub(crate) world: SharedWorld,
    pub(crate) calls: Calls,
    /// A suffix that gives this controller a Lease of its own, so that two controllers both lead.
    pub(crate) own_lease: Option<&'static str>,
}

impl tower::Service<Request<Body>> for Service {
    type Response = Response<AnyBody>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(
        &mut self,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Result<(), Self::Error>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            let request = ApiRequest::of(request).await?;
            let name = request.name();
            // Calls for Leases are not crash points, because they would only shift the later ones.
            if request.plural == "leases" {
                return Ok(this.answer(request).await);
            }
            let calls = this.calls.clone();
            calls
                .make(|| name, this.answer(request))
                .await
                .map_err(|_| "the answer was lost".into())
        })
    }
}

impl Service {
    async fn answer(self, mut request: ApiRequest) -> Response<AnyBody> {
        tokio::time::sleep(LATENCY).await;
        if let (true, Some(target)) = (request.plural == "leases", self.own_lease) {
            separate_lease(&mut request, target);
        }
        if !self.etcd_answers().await {
            return refuse(&Refused(
                StatusCode::GATEWAY_TIMEOUT,
                "Timeout",
                "etcdserver: request timed out".into(),
            ));
        }
        if (request.plural.as_str(), request.name.as_str()) == ("namespaces", "") {
            // This is GET /version, because no process lists namespaces.
            let version = json!({"major": "1", "minor": "37", "gitVersion": "v1.37.0",
                "gitCommit": "", "gitTreeState": "", "buildDate": "", "goVersion": "",
                "compiler": "", "platform": ""});
            return json_response(StatusCode::OK, &version);
        }
        if request.is_watch() {
            return self.watch(request);
        }
        if let Err(why) = self.write_to_etcd(&request.method) {
            return refuse(&Refused(
                StatusCode::INTERNAL_SERVER_ERROR,
                "InternalError",
                why.into(),
            ));
        }
        let done = self.store.objects().handle(&request);
        self.store.notify_watchers();
        match done {
            Ok(value) => json_response(StatusCode::OK, &value),
            Err(refused) => refuse(&refused),
        }
    }

    /// Makes the write to etcd that a request needs. The error is etcd's message.
    fn write_to_etcd(&self, method: &Method) -> Result<(), &'static str> {
        let mut world = lock(&self.world);
        if method == Method::GET {
            Ok(())
        } else if !world.raft.alarms.is_empty() {
            Err("rpc error: code = DataLoss desc = etcdserver: corrupt cluster")
        } else if world.api_elsewhere {
            Ok(())
        } else if method != Method::DELETE && !world.raft.databases.full.is_empty() {
            Err("etcdserver: mvcc: database space exceeded")
        } else {
            world.write().ok_or("etcdserver: leader changed")
        }
    }

    async fn etcd_answers(&self) -> bool {
        let until = tokio::time::Instant::now() + ETCD_WAITS;
        loop {
            {
                let world = lock(&self.world);
                if world.api_elsewhere || world.api_answers() && world.raft.leader.is_some() {
                    return true;
                }
            }
            if tokio::time::Instant::now() >= until {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    fn watch(self, request: ApiRequest) -> Response<AnyBody> {
        let number = |key: &str| request.query.get(key).and_then(|v| v.parse::<u64>().ok());
        let from = number("resourceVersion").unwrap_or(0);
        let ends = tokio::time::Instant::now()
            + Duration::from_secs(number("timeoutSeconds").unwrap_or(200));
        let version = self.store.0.version.subscribe();
        let frames = stream::unfold(
            (self.store, request, from, version),
            move |(store, request, mut seen, mut version)| async move {
                loop {
                    version.borrow_and_update();
                    let next = {
                        let objects = store.objects();
                        // The history is sorted by version.
                        let later = objects
                            .history
                            .iter()
                            .skip(objects.history.partition_point(|(v, ..)| *v <= seen));
                        let next =
                            later.clone().find(|(_, _, key, object)| request.selects(key, object));
                        if next.is_none() {
                            seen = later.last().map_or(seen, |(v, ..)| *v);
                        }
                        next.map(|(v, t, _, o)| (*v, *t, o.clone()))
                    };
                    if let Some((at, kind, object)) = next {
                        let mut line = json!({"type": kind, "object": object}).to_string();
                        line.push('\n');
                        let frame = http_body::Frame::data(Bytes::from(line));
                        return Some((Ok::<_, BoxError>(frame), (store, request, at, version)));
                    }
                    tokio::select! {
                        changed = version.changed() => if changed.is_err() { return None },
                        () = tokio::time::sleep_until(ends) => return None,
                    }
                }
            },
        );
        let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
        response
            .headers_mut()
            .insert(http::header::CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
        response
    }
}

fn separate_lease(request: &mut ApiRequest, target: &str) {
    if request.name.is_empty() {
        request.body["metadata"]["name"] = json!(format!("etcd-operator-{target}"));
    } else {
        request.name = format!("{}-{target}", request.name);
    }
}

fn refuse(refused: &Refused) -> Response<AnyBody> {
    let Refused(code, reason, message) = refused;
    let status = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure",
        "message": message, "reason": reason, "code": code.as_u16(), "metadata": {}});
    json_response(*code, &status)
}

fn json_response(code: StatusCode, value: &Value) -> Response<AnyBody> {
    let body =
        Full::new(Bytes::from(value.to_string())).map_err(|never| match never {}).boxed_unsync();
    let mut response = Response::new(body);
    *response.status_mut() = code;
    response
        .headers_mut()
        .insert(http::header::CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
    response
}
