//! The ways that API servers have to etcd while a member is gone, for good or for a moment.

use crate::pivot::CLIENTS_LONGEST_BACKOFF_MS;
use crate::quorum::is_healthy;
use crate::{ApiServer, EtcdMember, MemberId, Observed, Seat};

/// Whether a member serves on without `gone`: `seen` is as a voluntary step has to take the members.
pub(crate) fn stays(seen: &[EtcdMember], gone: MemberId) -> impl Fn(&MemberId) -> bool {
    move |id| *id != gone && seen.iter().any(|m| m.id == *id && is_healthy(m) && !m.is_learner)
}

/// Whether every API server has tried a member since it came: one that it was away from it tries again within gRPC's longest backoff.
pub(crate) fn is_known(o: &Observed, seat: &Seat) -> bool {
    is_backoff_over(o, seat.up_since_ms)
}

/// Whether some API server may have no way to etcd while `gone` is: of the members that stay and that it lists it has not had the time to try one.
pub(crate) fn are_lacking(o: &Observed, seen: &[EtcdMember], gone: MemberId) -> bool {
    let stays = stays(seen, gone);
    if a_relay_lacks(o, &stays) {
        return true;
    }
    if o.all_relayed {
        return false;
    }
    let is_tried = |id: &MemberId| o.seats.iter().any(|s| s.ordered == Some(*id) && is_known(o, s));
    let has_way = |ids: &[MemberId]| ids.iter().any(|id| stays(id) && is_tried(id));
    let all: Vec<MemberId> = seen.iter().map(|m| m.id).collect();
    let mut listing = direct(o).filter(|a| a.lists.contains(&gone));
    listing.any(|a| a.lists.iter().any(&stays) && !has_way(&a.lists)) || !has_way(&all)
}

/// The API servers that list members themselves.
pub(crate) fn direct(o: &Observed) -> impl Iterator<Item = &ApiServer> {
    o.api_servers.iter().filter(|a| !a.is_relayed)
}

/// Whether a relay on a node that is up reaches none of these members. A relay has no backoff, so that is all there is to wait for.
pub(crate) fn a_relay_lacks(o: &Observed, is_wanted: impl Fn(&MemberId) -> bool) -> bool {
    o.api_servers
        .iter()
        .any(|a| a.is_relayed && !a.lists.is_empty() && !a.lists.iter().any(&is_wanted))
}

/// Whether every API server has tried each member as it is now, up or down.
pub(crate) fn are_tried(o: &Observed) -> bool {
    o.seats.iter().all(|seat| is_backoff_over(o, seat.up_since_ms.or(seat.down_since_ms)))
}

fn is_backoff_over(o: &Observed, since_ms: Option<u64>) -> bool {
    since_ms.is_some_and(|at| o.now_ms.saturating_sub(at) >= CLIENTS_LONGEST_BACKOFF_MS)
}
