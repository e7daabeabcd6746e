//! Tells which leases existed at each position of the log.
//!
//! etcd rejects a put whose lease does not exist. If the log grants a lease at position 3 and revokes
//! it at 9, a put with it succeeds at 5 and fails at 10. An expiry is logged as a revocation.
//!
//! The log has the rejected puts too. The replay must skip them, or the salvaged snapshot gets keys
//! that never existed.

use std::collections::HashMap;

use super::{Log, Position, Start};
use crate::request::{AlarmKind, Request};

#[derive(Default)]
pub(crate) struct Leases {
    /// The requests for each lease, in order.
    events: HashMap<i64, Vec<(Position, Event)>>,
    /// The TTL of each lease, from its grant in the log or from a page of the database or backup.
    pub(crate) ttls: HashMap<i64, i64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Event {
    Grant,
    Revoke,
}

impl Leases {
    pub(super) fn add(&mut self, position: Position, request: &Request) {
        if let Some(grant) = request.grant {
            self.ttls.insert(grant.id, grant.ttl);
            self.events.entry(grant.id).or_default().push((position, Event::Grant));
        } else if let Some(revoke) = request.revoke {
            self.events.entry(revoke.id).or_default().push((position, Event::Revoke));
        }
    }

    /// Whether neither the log nor any page mentions a lease. A put with it that only the log has
    /// is reported as possibly denied. The ID 0 stands for no lease.
    pub(crate) fn is_unknown(&self, id: i64) -> bool {
        id != 0 && !self.events.contains_key(&id) && !self.ttls.contains_key(&id)
    }
}

impl Log<'_> {
    /// Whether a lease existed at a position. A lease that the log never mentions is assumed to be
    /// older than the log, unless the log goes back to the cluster's start.
    pub(crate) fn has_lease(&self, id: i64, position: Position) -> bool {
        let Some(events) = self.leases.events.get(&id) else {
            return self.start != Start::Bootstrap;
        };
        // Under NOSPACE etcd rejects grants and applies revocations. Under CORRUPT it rejects both.
        let took_effect = |at: Position, event: Event| match self.alarms.at(at) {
            AlarmKind::None => true,
            AlarmKind::NoSpace => event == Event::Revoke,
            AlarmKind::Corrupt => false,
        };
        let earlier = events.iter().take(events.partition_point(|(at, _)| *at < position));
        match earlier.rev().find(|(at, event)| took_effect(*at, *event)) {
            Some((_, last)) => *last == Event::Grant,
            // A lease whose first event is its revocation was granted before the log began.
            None => events.first().is_some_and(|(_, first)| *first == Event::Revoke),
        }
    }
}
