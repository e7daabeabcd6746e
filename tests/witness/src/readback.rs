//! Reads every object back through the API at the end of a run.
//!
//! A read without a resource version is a quorum read, so it returns what the cluster has stored.
//! It may retry because only the content matters here, not the latency.

use std::time::Duration;

use hyper::Method;

use crate::clock::{micros, sleep};
use crate::history::{Outcome, ReadBack};
use crate::http::{HttpError, Pool};
use crate::metadata::Head;
use crate::recorder::Recorder;

/// The limit for reading all objects. Objects that are still unread by then count as unverified.
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(120);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads all objects.
pub async fn read_back(pool: &Pool, recorder: &Recorder, paths: &[(String, String)]) {
    let deadline = recorder.now() + micros(READ_BACK_TIMEOUT);
    for (object, (_, path)) in paths.iter().enumerate() {
        let found = loop {
            let error = match pool
                .call_within(REQUEST_TIMEOUT, Method::GET, path, None)
                .await
                .and_then(|body| Head::read(&body))
            {
                Ok(head) => break ReadBack::Found { value: head.value, rv: head.rv },
                Err(error @ HttpError::Status { code: 404, .. }) if error.is_not_found() => {
                    break ReadBack::Missing;
                }
                Err(error) => error,
            };
            if recorder.now() > deadline || error.is_certificate_error() {
                break ReadBack::Unread { error: error.to_string() };
            }
            sleep(Duration::from_millis(200)).await;
        };
        recorder.with(|history| history.read_back.insert(object, found));
    }
}

/// Waits up to 15 s for the watches to deliver all acknowledged writes.
pub async fn settle(recorder: &Recorder) {
    let deadline = recorder.now() + micros(Duration::from_secs(15));
    while recorder.now() < deadline {
        let behind = recorder.with(|history| {
            let mut last = vec![0_u64; history.objects.len()];
            for write in &history.writes {
                if let (Outcome::Acked { rv, .. }, Some(last)) =
                    (&write.outcome, last.get_mut(write.object))
                {
                    *last = (*last).max(*rv);
                }
            }
            history.watches.iter().any(|watch| {
                let seen = watch.events.last().map_or(watch.from, |event| event.rv);
                history
                    .objects
                    .iter()
                    .zip(&last)
                    .any(|(object, last)| object.resource == watch.resource && *last > seen)
            })
        });
        if !behind {
            return;
        }
        sleep(Duration::from_millis(100)).await;
    }
}
