//! Which nodes record a continuous backup, and when the copy on a former one has expired.

use std::time::Duration;

use etcd_operator_types::NodeName;

/// Another node would have to copy the whole history, so a recorder is not replaced for a reboot.
const LOST_AFTER: Duration = Duration::from_secs(600);

/// A node whose member is a voter.
#[derive(Clone, Debug)]
pub struct Voter {
    /// Its name.
    pub node: NodeName,
    /// Whether it records already.
    pub is_recording: bool,
    /// Whether it has a copy from an earlier time, which it may be able to continue.
    pub has_copy: bool,
    /// For how long its member has been unhealthy, if it is.
    pub unhealthy_for: Option<Duration>,
    /// Whether its Node was deleted. Nobody then waits for an unhealthy member.
    pub is_node_gone: bool,
    /// Whether its member is the leader.
    pub is_leader: bool,
    /// Whether it runs an API server of the cluster that is backed up. Only such a node can add the
    /// control plane's keys to its copy, and show the past to `kubectl etcd`.
    pub has_api_server: bool,
}

/// Whether the operator is changing the cluster's members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Members {
    /// It is not, or has been for long.
    Steady,
    /// It has just begun to.
    Changing,
}

/// The nodes that should record. Those that do stay, unless they are lost and there is another.
///
/// A new copy starts with a snapshot, which would slow down that of a joining member. So none starts
/// beside another one while the members change.
#[must_use]
pub fn recorders(voters: &[Voter], copies: usize, members: Members) -> Vec<NodeName> {
    let is_recorded = voters.iter().any(|it| it.is_recording && it.unhealthy_for.is_none());
    let rank = |voter: &Voter| match (voter.is_recording, voter.unhealthy_for) {
        (true, time) if time.is_none_or(|time| time < LOST_AFTER && !voter.is_node_gone) => Some(0),
        (false, None) if members == Members::Changing && is_recorded => None,
        (false, None) => Some(if voter.has_copy { 1 } else { 2 }),
        (true, _) => Some(3),
        (false, Some(_)) => None,
    };
    let ranked = voters.iter().filter_map(|voter| {
        Some((rank(voter)?, !voter.has_api_server, voter.is_leader, &voter.node))
    });
    let mut ranked = Vec::from_iter(ranked);
    ranked.sort();
    ranked.into_iter().take(copies).map(|(.., node)| node.clone()).collect()
}

/// A copy that is being recorded.
#[derive(Clone, Debug)]
pub struct Copy {
    /// The first revision and the length of each time that it can restore.
    pub windows: Vec<(i64, Duration)>,
    /// Whether its cap has made it give up some of its window.
    pub is_full: bool,
}

/// Whether a revision has left the window: a copy has recorded a whole window since, or as much as
/// it can hold. No clock is asked, because a step of it must not delete anything.
#[must_use]
pub fn has_expired(revision: i64, copies: &[Copy], window: Duration) -> bool {
    copies.iter().any(|Copy { windows, is_full }| {
        let later = Vec::from_iter(windows.iter().filter(|(first, _)| *first >= revision));
        let has_no_older = *is_full && !later.is_empty() && later.len() == windows.len();
        has_no_older || later.iter().map(|(_, length)| *length).sum::<Duration>() >= window
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// cp1 leads. Each voter is whether it records, and for how many seconds it has been unhealthy.
    fn chosen(voters: &[(bool, Option<u64>)]) -> String {
        let voter = |(number, &(is_recording, seconds)): (u8, &(bool, Option<u64>))| Voter {
            node: NodeName(format!("cp{number}")),
            is_recording,
            has_copy: false,
            unhealthy_for: seconds.map(Duration::from_secs),
            is_node_gone: false,
            is_leader: number == 1,
            has_api_server: true,
        };
        let mut nodes =
            recorders(&Vec::from_iter((1..).zip(voters).map(voter)), 2, Members::Steady);
        nodes.sort();
        Vec::from_iter(nodes.into_iter().map(|node| node.0)).join(" ")
    }

    #[test]
    fn a_former_copy_expires_once_another_has_a_whole_window_after_it() {
        let has_expired = |windows: &[(i64, u64)], is_full| {
            let windows =
                windows.iter().map(|&(first, it)| (first, Duration::from_secs(it))).collect();
            has_expired(100, &[Copy { windows, is_full }], Duration::from_secs(600))
        };
        assert!(has_expired(&[(1, 5), (100, 400), (300, 200)], false));
        assert!(has_expired(&[(120, 60)], true));
        assert!(!has_expired(&[(120, 599)], false), "it has only just started");
        assert!(!has_expired(&[(99, 700)], true), "it has that revision itself");
        assert!(!has_expired(&[], true));
    }

    #[test]
    fn a_replaced_member_continues_its_copy_and_no_other_starts_meanwhile() {
        let voter = |node: &str, is_recording, has_copy| Voter {
            node: node.into(),
            is_recording,
            has_copy,
            unhealthy_for: None,
            is_node_gone: false,
            is_leader: false,
            has_api_server: true,
        };
        let all =
            [voter("cp1", false, false), voter("cp2", true, false), voter("cp3", false, true)];
        assert_eq!(recorders(&all[..2], 2, Members::Changing), ["cp2".into()]);
        assert_eq!(recorders(&all[..1], 2, Members::Changing), ["cp1".into()], "one must record");
        assert_eq!(recorders(&all, 2, Members::Steady), ["cp2".into(), "cp3".into()]);
    }

    #[test]
    fn a_recorder_whose_node_was_deleted_is_replaced_as_soon_as_it_is_unhealthy() {
        let voter = |node: &str, is_recording, unhealthy_for| Voter {
            node: node.into(),
            is_recording,
            has_copy: false,
            unhealthy_for,
            is_node_gone: is_recording,
            is_leader: false,
            has_api_server: true,
        };
        for (unhealthy_for, expected) in [(None, "cp1"), (Some(Duration::ZERO), "cp2")] {
            let all = [voter("cp1", true, unhealthy_for), voter("cp2", false, None)];
            assert_eq!(recorders(&all, 1, Members::Steady), [expected.into()]);
        }
    }

    #[test]
    fn a_leader_beside_an_api_server_records_before_a_follower_on_a_worker() {
        let voter = |node: &str, is_leader, has_api_server| Voter {
            node: node.into(),
            is_recording: false,
            has_copy: false,
            unhealthy_for: None,
            is_node_gone: false,
            is_leader,
            has_api_server,
        };
        let all = [voter("a", false, false), voter("cp1", true, true), voter("cp2", false, true)];
        assert_eq!(recorders(&all, 2, Members::Steady), ["cp2".into(), "cp1".into()]);
    }

    #[test]
    fn followers_start_and_a_recorder_stays_until_it_is_lost_and_can_be_replaced() {
        assert_eq!(chosen(&[(false, None); 3]), "cp2 cp3");
        assert_eq!(chosen(&[(false, None), (false, Some(1))]), "cp1");
        assert_eq!(chosen(&[(true, None), (true, Some(599)), (false, None)]), "cp1 cp2");
        assert_eq!(chosen(&[(true, None), (true, Some(600)), (false, None)]), "cp1 cp3");
        assert_eq!(chosen(&[(true, None), (true, Some(600))]), "cp1 cp2");
    }
}
