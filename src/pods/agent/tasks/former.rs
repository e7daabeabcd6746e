//! Reports the copies that recorders have left on this node, and deletes those that have expired.

use std::time::Duration;

use etcd_operator_api::backup::{FormerRecording, Recording};
use etcd_operator_backup::history::former_copy;
use etcd_operator_backup::{Error, Store};
use etcd_operator_client::clock::{self, Instant};

use super::recording::blank_report;
use crate::context::MemberContext;
use crate::task::Task;

/// How often the copies are listed again, to notice one that the administrator has deleted.
const INTERVAL: Duration = Duration::from_secs(300);

/// The former copies of one EtcdMember.
#[derive(Default)]
pub(crate) struct Former {
    task: Task<Vec<Recording>>,
    /// The requests of the last listing, and when that began.
    listed: Option<(Vec<FormerRecording>, Instant)>,
    listings: u64,
}

impl Former {
    /// Returns the entries of `status.recordings` for the former copies.
    pub(crate) fn reconcile(&mut self, context: &MemberContext) -> Vec<Recording> {
        let requests = &context.member.spec.former_recordings;
        if self.listed.as_ref().is_none_or(|(last, at)| last != requests || at.elapsed() > INTERVAL)
        {
            self.listed = Some((requests.clone(), clock::instant()));
            self.listings += 1;
        }
        let exists =
            |request: &FormerRecording| context.paths().backups().join(&request.name).is_dir();
        if !requests.iter().any(exists) {
            return Vec::new();
        }
        let listed = self.task.run(context, &self.listings.to_string(), list(context.clone()));
        listed.and_then(Result::ok).unwrap_or_else(|| {
            Vec::from_iter(
                requests.iter().filter_map(|request| last_report(context, &request.name)),
            )
        })
    }
}

/// The copy's last report, which may be that of the recorder that has just stopped. It stands until the
/// copy is listed, so that the node does not seem to have no history meanwhile.
fn last_report(context: &MemberContext, name: &str) -> Option<Recording> {
    let mut reported = context.reported().flat_map(|status| &status.recordings);
    let last = reported.find(|report| report.name == name)?;
    Some(Recording {
        // The time is kept, so that an unchanged copy causes no write of the status.
        time: last.time.clone(),
        windows: last.windows.clone(),
        snapshots: last.snapshots,
        bytes: last.bytes,
        ..new_report(context, name)
    })
}

fn new_report(context: &MemberContext, name: &str) -> Recording {
    Recording {
        time: clock::now().to_string(),
        reason: Recording::MOVED.into(),
        message: "another node records now; this copy is deleted once it has left the window"
            .into(),
        ..blank_report(context, name.to_owned())
    }
}

async fn list(context: MemberContext) -> Result<Vec<Recording>, Error> {
    let mut all = Vec::new();
    for request in &context.member.spec.former_recordings {
        let dir = context.paths().backups().join(&request.name);
        if !dir.is_dir() {
            continue;
        }
        let report = last_report(&context, &request.name)
            .unwrap_or_else(|| new_report(&context, &request.name));
        let found = async { former_copy(&Store::directory(&dir)?, request, report).await }.await;
        all.extend(found.inspect_err(|error| {
            tracing::warn!(backup = request.name, %error, "failed to read or delete a former copy");
        })?);
    }
    Ok(all)
}
