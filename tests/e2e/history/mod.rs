//! Continuous backups, the past, and undelete.

mod restore;
mod undelete;

use crate::support::Fixture;
use crate::support::kubeadm::LIMIT;
use crate::support::objects::status;

/// Waits until this many copies of a continuous backup can restore the present.
fn until_recorded(fixture: &Fixture, backup: &str, copies: usize) {
    fixture.until(&format!("{backup} is recorded"), LIMIT, || {
        let status = status(fixture, "etcdbackup", backup);
        let all = status["recordings"].as_array().into_iter().flatten();
        let is_current = |it: &&serde_json::Value| {
            it["windows"].is_array() && it["reason"].is_null() && it["needsSnapshot"].is_null()
        };
        all.filter(is_current).count() == copies && status["run"].is_null()
    });
}
