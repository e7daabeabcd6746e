//! Watches one resource type on its own connection, and resumes from the last resource version when
//! the stream terminates.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::Method;
use serde::Deserialize;
use tokio::sync::watch;

use crate::catalog::{Kind, LABEL};
use crate::clock::{sleep, within};
use crate::history::{Event, Relist, Watch};
use crate::http::{Api, HttpError, Pool, with_causes};
use crate::metadata::{Head, Raw};
use crate::recorder::Recorder;

/// A stream without data for this long is considered dead: each type is written about once a
/// second, and a peer that lost power does not close its connections.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay before a watch is reopened.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The watch of one type.
pub struct Watcher {
    /// Opens streams.
    pub api: Arc<Api>,
    /// For lists.
    pub pool: Arc<Pool>,
    pub recorder: Recorder,
    pub kind: Kind,
    /// Index into `History::watches`.
    pub index: usize,
    /// The resource version at which the next stream starts.
    pub from: u64,
}

/// Why a stream terminated.
enum Termination {
    /// The resource version is too old (410 Gone).
    Gone,
    /// The stream could not be opened.
    Refused,
    /// Any other cause.
    Other(String),
}

impl Watcher {
    /// Watches until `stop` changes.
    pub async fn run(mut self, mut stop: watch::Receiver<bool>) {
        tokio::select! {
            biased;
            _ = stop.changed() => {}
            () = self.watch_forever() => {}
        }
    }

    async fn watch_forever(&mut self) {
        loop {
            let end = self.stream().await;
            let at = self.recorder.now();
            self.record(|watch| match &end {
                Termination::Refused => watch.refused += 1,
                Termination::Gone => {
                    watch.gone += 1;
                    watch.ends.push((at, "410: the resource version is gone".into()));
                }
                Termination::Other(reason) => watch.ends.push((at, reason.clone())),
            });
            if matches!(end, Termination::Gone) {
                self.relist().await;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    fn record(&self, act: impl FnOnce(&mut Watch)) {
        self.recorder.with(|history| history.watches.get_mut(self.index).map(act));
    }

    /// Reads one stream to its end.
    async fn stream(&mut self) -> Termination {
        let path = format!(
            "{}?watch=1&allowWatchBookmarks=true&labelSelector={LABEL}%3Dtrue&resourceVersion={}",
            self.kind.collection(),
            self.from
        );
        let mut body = match self.api.stream(&path).await {
            Ok(response) => response.into_body(),
            Err(HttpError::Status { code: 410, .. }) => return Termination::Gone,
            Err(_) => return Termination::Refused,
        };
        let mut buffer = Vec::new();
        loop {
            let frame = match within(IDLE_TIMEOUT, body.frame()).await {
                None => return Termination::Other(format!("silent for {IDLE_TIMEOUT:?}")),
                Some(None) => return Termination::Other("ended by the server".into()),
                Some(Some(Err(error))) => return Termination::Other(with_causes(&error)),
                Some(Some(Ok(frame))) => frame,
            };
            let Ok(data) = frame.into_data() else { continue };
            buffer.extend_from_slice(&data);
            while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = buffer.drain(..=end).collect();
                if let Err(end) = self.event(&line) {
                    return end;
                }
            }
        }
    }

    fn event(&mut self, line: &[u8]) -> Result<(), Termination> {
        #[derive(Deserialize)]
        struct Line<'a> {
            r#type: &'a str,
            #[serde(borrow)]
            object: &'a serde_json::value::RawValue,
        }
        let at = self.recorder.now();
        let line: Line = serde_json::from_slice(line)
            .map_err(|error| Termination::Other(format!("not an event: {error}")))?;
        if line.r#type == "ERROR" {
            let gone =
                serde_json::from_str::<serde_json::Value>(line.object.get()).is_ok_and(|status| {
                    status.get("code").and_then(serde_json::Value::as_u64) == Some(410)
                });
            return Err(if gone {
                Termination::Gone
            } else {
                Termination::Other(line.object.get().to_string())
            });
        }
        let head = serde_json::from_str::<Raw>(line.object.get())
            .map_err(|error| HttpError::Transport(error.to_string()))
            .and_then(Head::of)
            .map_err(|error| Termination::Other(error.to_string()))?;
        let (index, bookmark) = (self.index, line.r#type == "BOOKMARK");
        self.recorder.with(|history| {
            let Some(resource) = history.watches.get(index).map(|watch| watch.resource.clone())
            else {
                return;
            };
            let object = if bookmark { None } else { history.object(&resource, &head.name) };
            if let Some(watch) = history.watches.get_mut(index) {
                watch.events.push(Event { at, object, rv: head.rv });
            }
        });
        self.from = head.rv;
        Ok(())
    }

    /// Lists after a 410, as any client would, to get a resource version to resume from.
    async fn relist(&mut self) {
        #[derive(Deserialize)]
        struct List {
            metadata: ListMetadata,
            #[serde(default)]
            items: Vec<Raw>,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct ListMetadata {
            resource_version: String,
        }
        let path = format!("{}?labelSelector={LABEL}%3Dtrue", self.kind.collection());
        let Ok(body) = self.pool.call_within(IDLE_TIMEOUT, Method::GET, &path, None).await else {
            return;
        };
        let Ok(list) = serde_json::from_slice::<List>(&body) else { return };
        let Ok(rv) = list.metadata.resource_version.parse::<u64>() else { return };
        let (at, index) = (self.recorder.now(), self.index);
        self.recorder.with(|history| {
            let Some(resource) = history.watches.get(index).map(|watch| watch.resource.clone())
            else {
                return;
            };
            let objects = list
                .items
                .into_iter()
                .filter_map(|item| Head::of(item).ok())
                .filter_map(|head| Some((history.object(&resource, &head.name)?, head.rv)))
                .collect();
            if let Some(watch) = history.watches.get_mut(index) {
                watch.relists.push(Relist { at, rv, objects });
            }
        });
        self.from = rv;
    }
}
