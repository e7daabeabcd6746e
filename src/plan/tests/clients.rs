//! The clients of boot: would they go on without it?

use super::*;

fn remote(to_boot: u32, to_members: &[u32]) -> RemoteClient {
    RemoteClient { ip: "10.0.0.9".into(), to_boot, to_members: to_members.to_vec() }
}

#[test]
fn clients_are_counted_once_all_seats_are_there() {
    for size in [1, 2, 3, 5] {
        let mut o = ready(size);
        o.clients = ClientCounts::Unknown { missing: "cp1".into() };
        does(&o, Step::CountClients);
    }
}

/// The API rests on boot: if nobody is seen to be connected to it, it runs where no agent sees that.
#[test]
fn where_nobody_is_connected_to_boot_somebody_must_use_the_new_members() {
    let mut o = ready(3);
    o.gate = Gate::NotChecked;
    for seen in [Vec::new(), vec![remote(0, &[30, 30, 30])]] {
        counted(&mut o, 144_999, seen);
        waits(&o, WaitFor::ApiServersConnect);
    }
    counted(&mut o, 145_000, vec![remote(0, &[30, 30, 30])]);
    does(&o, Step::CheckGate);
    for seen in [Vec::new(), vec![remote(4, &[4, 4, 4])]] {
        counted(&mut o, 145_000, seen);
        holds(&o, HoldReason::ApiServerOnBootMember, "no API server is connected to a new member");
    }
}

#[test]
fn fewer_connections_than_to_boot_are_waited_for_until_the_longest_backoff_is_over() {
    let mut o = ready(3);
    o.gate = Gate::NotChecked;
    for (age, to_members, goes_on) in [
        (0, [30, 30, 30], true),
        (0, [31, 90, 30], true),
        (0, [30, 30, 29], false),
        (144_999, [30, 0, 30], false),
        (145_000, [30, 0, 30], true),
        (145_000, [24, 0, 0], true),
    ] {
        counted(&mut o, age, vec![remote(30, &to_members)]);
        match goes_on {
            true => does(&o, Step::CheckGate),
            false => waits(&o, WaitFor::ApiServersConnect),
        }
    }
}

#[test]
fn a_client_of_boot_alone_holds_however_long_it_has_been() {
    let mut o = ready(3);
    counted(&mut o, 1_000, vec![remote(30, &[30, 30, 30]), remote(1, &[0, 0, 0])]);
    waits(&o, WaitFor::ApiServersConnect);
    for age in [145_000, 900_000] {
        counted(&mut o, age, vec![remote(30, &[30, 30, 30]), remote(1, &[0, 0, 0])]);
        holds(&o, HoldReason::ApiServerOnBootMember, "--etcd-servers");
    }
}

#[test]
fn an_address_without_any_connection_loses_nothing_with_boot() {
    let mut o = ready(3);
    o.gate = Gate::NotChecked;
    counted(&mut o, 145_000, vec![remote(30, &[30, 30, 30]), remote(0, &[0, 0, 0])]);
    does(&o, Step::CheckGate);
}

#[test]
fn at_size_1_a_client_of_boot_alone_keeps_the_learner_a_learner() {
    let mut o = ready(1);
    counted(&mut o, 900_000, vec![remote(30, &[0])]);
    holds(&o, HoldReason::ApiServerOnBootMember, "10.0.0.9");
}

#[test]
fn a_member_that_came_back_is_tried_again_before_a_client_counts_as_one_of_boot_alone() {
    for size in [1, 3] {
        let mut o = ready(size);
        o.gate = Gate::NotChecked;
        counted(&mut o, 900_000, vec![remote(30, &vec![0; size as usize])]);
        o.seats[0].up_since_ms = Some(NOW - 144_999);
        waits(&o, WaitFor::ApiServersConnect);
        o.seats[0].up_since_ms = Some(NOW - 145_000);
        holds(&o, HoldReason::ApiServerOnBootMember, "10.0.0.9");
        // One that stays away is no reason to wait for ever.
        (o.seats[0].up_since_ms, o.seats[0].down_since_ms) = (None, Some(0));
        holds(&o, HoldReason::ApiServerOnBootMember, "10.0.0.9");
    }
}

#[test]
fn where_nobody_can_count_boots_clients_the_longest_backoff_stands_in() {
    let mut o = ready(3);
    o.gate = Gate::NotChecked;
    host(&mut o, BootHost::Elsewhere);
    let used = || vec![remote(0, &[30, 30, 30])];
    counted(&mut o, 144_999, used());
    waits(&o, WaitFor::ApiServersConnect);
    counted(&mut o, 145_000, used());
    does(&o, Step::CheckGate);
    // One of several API servers: its command line tells.
    let lists = |n: usize, members: &[usize]| ApiServer {
        node: name(n),
        lists: members.iter().map(|n| id(*n)).chain([BOOT]).collect(),
        is_relayed: false,
    };
    o.api_servers = vec![lists(1, &[1, 2, 3]), lists(2, &[])];
    holds(&o, HoldReason::ApiServerOnBootMember, "the API server on cp2 lists boot etcd and none");
    o.api_servers.pop();
    does(&o, Step::CheckGate);
    // Back from an outage.
    o.seats[1].up_since_ms = Some(NOW - 144_999);
    waits(&o, WaitFor::ApiServersConnect);
}

#[test]
fn a_boot_that_its_command_stops_is_counted_where_an_agent_stands_beside_it() {
    for (taken, counts) in [(Snapshot::Taken, true), (Snapshot::Impossible, false)] {
        let mut o = ready(3);
        o.gate = Gate::NotChecked;
        host(&mut o, BootHost::Command);
        if let Boot::Member { snapshot, .. } = &mut o.boot {
            *snapshot = taken;
        }
        counted(&mut o, 1_000, vec![remote(30, &[30, 30, 30])]);
        match counts {
            true => does(&o, Step::CheckGate),
            false => waits(&o, WaitFor::ApiServersConnect),
        }
        counted(&mut o, 145_000, vec![remote(30, &[30, 30, 30])]);
        does(&o, Step::CheckGate);
    }
}

#[test]
fn a_gate_that_counts_vouches_for_the_clients() {
    // A reconnect makes the counts differ for a moment: at two voters nothing may rest on that.
    for mut o in [ready(3), led_by_ours(1)] {
        let fewer = vec![RemoteClient {
            ip: "10.0.0.9".into(),
            to_boot: 30,
            to_members: vec![29; o.seats.len()],
        }];
        counted(&mut o, 1_000, fewer);
        o.gate = Gate::Passed { at_ms: NOW };
        assert!(
            matches!(plan(&o), Plan::Do(Step::MoveLeader { .. } | Step::RemoveBoot { .. })),
            "{:?}",
            plan(&o)
        );
        o.gate = Gate::NotChecked;
        waits(&o, WaitFor::ApiServersConnect);
    }
    // With three, a gate of long ago does not.
    let mut o = ready(3);
    let fewer = vec![RemoteClient { ip: "10.0.0.9".into(), to_boot: 30, to_members: vec![29; 3] }];
    counted(&mut o, 1_000, fewer);
    o.gate = Gate::Passed { at_ms: NOW - 60_000 };
    waits(&o, WaitFor::ApiServersConnect);
}

#[test]
fn a_few_connections_of_our_own_do_not_stand_for_an_api_server() {
    // Seen on the bed: an API server that listed only boot, and a keeper of the same address that had just asked the others.
    for (to_boot, to_members, lost) in [
        (73, 3, true),
        (73, 58, true),
        (73, 59, false),
        (73, 73, false),
        (4, 0, true),
        (5, 3, true),
        (5, 4, false),
    ] {
        let mut o = ready(3);
        o.gate = Gate::NotChecked;
        let remote =
            RemoteClient { ip: "10.0.0.9".into(), to_boot, to_members: vec![to_members; 3] };
        counted(&mut o, 600_000, vec![remote]);
        match lost {
            true => holds(&o, HoldReason::ApiServerOnBootMember, "--etcd-servers"),
            false => does(&o, Step::CheckGate),
        }
    }
}

#[test]
fn a_client_of_which_no_new_member_says_anything_is_lost() {
    let mut o = ready(3);
    for to_boot in [1, 30] {
        counted(&mut o, 600_000, vec![remote(to_boot, &[])]);
        holds(&o, HoldReason::ApiServerOnBootMember, "10.0.0.9");
    }
}
