//! Compacts the history on all voters, so that each reports how much of its database is in use.
//!
//! [`current_revision`] chooses the revision, and [`compact`] removes the history before it.

use std::time::Duration;

use futures::future::try_join_all;

use crate::dial::Endpoint;
use crate::error::EtcdError;

/// How often the same compaction is requested. Each call commits, and freed pages count as unused
/// only after that many commits: bbolt keeps them for open reads (`freePages`), and etcd reports
/// the previous commit's count (`backend.begin`). During an alarm nothing else commits.
const COMMITS_TO_FREE_PAGES: usize = 4;

/// The lowest of the voters' revisions, once each has applied the writes acknowledged so far.
/// Returns `None` if there are no voters.
///
/// # Errors
/// When there is no quorum, or a voter does not respond to a call within `timeout`.
pub async fn current_revision(
    voters: &[&dyn Endpoint],
    timeout: Duration,
) -> Result<Option<i64>, EtcdError> {
    let reads = voters.iter().map(|voter| linearizable_revision(*voter, timeout));
    let revisions: Vec<i64> = try_join_all(reads).await?;
    // A voter whose data has diverged would reject a higher revision as a future one.
    Ok(revisions.into_iter().min())
}

/// The status of a voter that lags has a revision from before the last deletes, and a compaction
/// at that revision would not free their space.
async fn linearizable_revision(voter: &dyn Endpoint, timeout: Duration) -> Result<i64, EtcdError> {
    // This read is linearizable, so it returns once the voter has applied all committed entries.
    // etcd 3.4 responds at once, so there a repair may have to be repeated.
    voter.member_list(timeout).await?;
    let status = voter.status(timeout).await?;
    Ok(status.revision)
}

/// Removes the history before `revision`, and waits until every voter has done so.
///
/// # Errors
/// When there is no quorum, or a voter does not respond to a call within `timeout`. The compaction
/// may continue.
pub async fn compact(
    voters: &[&dyn Endpoint],
    revision: i64,
    timeout: Duration,
) -> Result<(), EtcdError> {
    for _ in 0..COMMITS_TO_FREE_PAGES {
        try_join_all(voters.iter().map(|voter| voter.compact(revision, timeout))).await?;
    }
    Ok(())
}
