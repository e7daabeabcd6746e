//! The invariant that no step leaves an API server without a voter, at once or after a cold start.

use etcd_operator_plan::MemberId;

use super::{Endpoints, Relay};
use crate::checks::Violation;
use crate::observe::is_away;
use crate::world::{BOOT, World};

/// Judges a step that has just stopped or removed the voter `gone`.
pub(crate) fn judge(world: &World, gone: MemberId) -> Vec<Violation> {
    let Some(lost) = Endpoints::of_member(world, gone) else { return Vec::new() };
    let mut found = Vec::new();
    // The flag is from the last tick, so that the step's own effect exempts no relay.
    let is_exempt = |it: &Relay| it.is_exempt || is_away(world, it.node) && is_impaired(world, it);
    for relay in world.relays.iter().filter(|it| it.has_api_server && !is_exempt(it)) {
        let loses_all = |known: Endpoints, counts: &dyn Fn(MemberId) -> bool| {
            let open = known.without(relay.blocked);
            let others = world.raft.voters().filter(|id| *id != gone && counts(*id));
            let mut others = others.filter_map(|id| Endpoints::of_member(world, id));
            open.contains(lost) && !others.any(|at| open.contains(at))
        };
        let node = relay.node;
        if relay.runs(world) && loses_all(relay.known(), &|id| world.raft.runs(id)) {
            found.push(Violation::ApiServerStranded { node });
        } else if world.raft.listed(gone).is_none() && loses_all(relay.on_disk(), &|_| true) {
            found.push(Violation::ApiServerStrandedAtColdStart { node });
        }
    }
    let boot_only = world.servers.iter().filter(|it| gone == BOOT && it.lists_only_boot());
    found.extend(boot_only.map(|server| Violation::ApiServerStranded { node: server.node }));
    found
}

/// The operator waits for no node that is down, and after the pivot for no unhealthy relay. If such
/// a relay also cannot dial every node, it may be left behind until that is repaired.
pub(super) fn is_exempt(world: &World, relay: &Relay) -> bool {
    let is_passed_over = relay.is_exempt
        || is_away(world, relay.node)
        || !world.boot_listed() && (relay.home(world).is_none() || relay.members().is_empty());
    is_passed_over && is_impaired(world, relay)
}

fn is_impaired(world: &World, relay: &Relay) -> bool {
    !relay.configured.without(relay.blocked).contains(Endpoints::of_all_nodes(world))
}
