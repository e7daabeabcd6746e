//! The open-loop writer. It sends writes at a fixed rate without waiting for earlier ones, and
//! times each from when it was due.

use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use hyper::Method;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::catalog::VALUE;
use crate::clock::{Micros, micros};
use crate::history::{Outcome, Write};
use crate::http::{HttpError, Pool};
use crate::journal::Ack;
use crate::metadata::resource_version;
use crate::recorder::Recorder;

/// A write that is this far behind schedule is recorded as not sent. The witness itself was
/// stalled, and must not report that as the cluster's latency.
const TOO_LATE: Duration = Duration::from_secs(1);

/// Sends the writes of a run.
pub struct Writer {
    pub pool: Arc<Pool>,
    pub recorder: Recorder,
    pub journal: Sender<Ack>,
    /// Names and API paths of the objects, in the order of `History::objects`.
    pub objects: Vec<(String, String)>,
    /// Writes per second.
    pub rate: u32,
    /// How long after its due time a write may be acknowledged.
    pub deadline: Duration,
}

impl Writer {
    /// Writes until `stop` changes, then waits for the writes in flight.
    pub async fn run(self, mut stop: watch::Receiver<bool>) {
        let clock = self.recorder.clock();
        let begin = clock.now();
        let interval = 1_000_000 / u64::from(self.rate.max(1));
        let mut in_flight = JoinSet::new();
        for number in 0_usize.. {
            let due = begin + interval * u64::try_from(number).unwrap_or(u64::MAX);
            tokio::select! {
                biased;
                _ = stop.changed() => break,
                () = clock.sleep_until(due) => {}
            }
            let object = number % self.objects.len().max(1);
            let late = clock.now() > due + micros(TOO_LATE);
            let outcome = if late { Outcome::NotSent } else { Outcome::Pending };
            self.recorder.with(|history| history.writes.push(Write { object, due, outcome }));
            if let (false, Some((name, path))) = (late, self.objects.get(object)) {
                in_flight.spawn(write(
                    self.pool.clone(),
                    self.recorder.clone(),
                    self.journal.clone(),
                    number,
                    due,
                    self.deadline,
                    name.clone(),
                    path.clone(),
                ));
            }
            while in_flight.try_join_next().is_some() {}
        }
        let end = clock.now();
        self.recorder.with(|history| history.writing = Some((begin, end)));
        while in_flight.join_next().await.is_some() {}
    }
}

#[expect(clippy::too_many_arguments, reason = "the state of one flight, used here only")]
async fn write(
    pool: Arc<Pool>,
    recorder: Recorder,
    journal: Sender<Ack>,
    number: usize,
    due: Micros,
    deadline: Duration,
    object: String,
    path: String,
) {
    let body = format!(r#"{{"metadata":{{"annotations":{{"{VALUE}":"{number}"}}}}}}"#).into_bytes();
    let query = format!("{path}?fieldManager=etcd-witness");
    let call = pool.call(Method::PATCH, &query, Some(("application/merge-patch+json", body)));
    let answer = recorder
        .clock()
        .timeout_at(due + micros(deadline), call)
        .await
        .unwrap_or(Err(HttpError::Timeout(deadline)));
    let at = recorder.now();
    let failed = match answer.and_then(|body| resource_version(&body)) {
        Ok(rv) => journal
            .send(Ack { write: number, object, at, rv })
            .err()
            .map(|_| "acknowledged, but the journal could not be written".to_string()),
        Err(error) => Some(error.to_string()),
    };
    if let Some(error) = failed {
        recorder.with(|history| {
            if let Some(write) = history.writes.get_mut(number) {
                write.outcome = Outcome::Failed { at, error };
            }
        });
    }
}
