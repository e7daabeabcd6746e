//! What the keeper, the agent and the `recover` command must agree on about a recovery.

use std::path::Path;

use etcd_operator_etcd::db::Db;

use crate::contract::{Identity, Source, State};
use crate::render::EtcdVersion;

/// Sequence of the order of a node that waits: any order of the controller's is newer.
pub const BEFORE_FIRST: u64 = 0;

/// The highest life that a node was of, or, for one that is begun there, has heard of.
#[must_use]
pub fn known_lineage(state: &State, from: &Source) -> u64 {
    let own = state.identity.as_ref().map_or(0, |own| own.lineage);
    let heard_of = state.ended_by.as_ref().filter(|_| *from != Source::Retire);
    state.order_lineage.max(own).max(heard_of.map_or(0, |record| record.lineage))
}

/// Whose data lies on a node that was retired, until an order of the new life comes.
#[must_use]
pub fn retired(state: &State) -> Option<&Identity> {
    let is_open = state.last_order.as_ref().is_some_and(|order| order.sequence == BEFORE_FIRST);
    state.retired.as_ref().filter(|_| is_open)
}

/// Whether an etcd of this version starts on an unpacked backup: on the data of a later minor version it would end at once, again and again.
///
/// # Errors
/// When it would not, or this is no database.
pub fn starts_with(etcd: &str, db: &Path) -> Result<(), String> {
    let of = Db::open(db)
        .and_then(|mut db| db.version())
        .map_err(|why| format!("the backup's database {why}"))?;
    let runs = EtcdVersion::of_state(etcd).map(|version| (version.major, version.minor));
    match of.zip(runs) {
        Some((of, runs)) if of > runs => Err(format!(
            "the backup is from etcd {}.{}, but the members run {etcd}, which cannot start on it; set spec.version of the \
             EtcdCluster to {}.{}.x first, or use an older backup",
            of.0, of.1, of.0, of.1
        )),
        _ => Ok(()),
    }
}
