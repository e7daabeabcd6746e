//! What real members cannot be made to do on demand. `tests/integration/doctor` causes each finding.
#![allow(clippy::indexing_slicing, reason = "a table that is wrong in itself ends its test")]

use etcd_operator_types::{ClusterId, EtcdVersion, MemberId};

use super::repair::Action;
use super::*;
use crate::{Database, EtcdHealth, ListedMember};

/// Three healthy members with fragmented databases. The first leads.
fn fragmented() -> Facts {
    let member = |number| {
        let health = EtcdHealth::Healthy { is_leader: number == 1, lag: (0, Some(0)) };
        let id = MemberId(number);
        let name = format!("m{number}");
        let peer_urls = Vec::new();
        Member::new(ListedMember {
            id,
            name,
            peer_urls,
            is_learner: false,
            health,
            is_slow: false,
            has_api_server: false,
        })
    };
    let mut facts = Facts { members: (1..=3).map(member).collect(), ..Facts::default() };
    let database = |number| Database {
        member: MemberId(number),
        size: 1 << 30,
        in_use: 1 << 28,
        quota: 8 << 30,
    };
    facts.space.databases = (1..=3).map(database).collect();
    facts
}

fn first_action(facts: &Facts) -> Option<Action> {
    diagnose(facts).into_iter().find_map(|finding| finding.repair).map(|repair| repair.next(facts))
}

#[test]
fn a_defragmentation_needs_all_members_and_room_on_the_disk() {
    assert_eq!(first_action(&fragmented()), Some(Action::Defragment { member: MemberId(2) }));

    let mut facts = fragmented();
    facts.members[2].listed.health = EtcdHealth::Unknown;
    assert_eq!(first_action(&facts), None);

    let disk =
        Disk { path: "/var/lib/etcd".into(), free: 1 << 28, size: 1 << 32, ..Disk::default() };
    let node = Node { member: Some(MemberId(2)), disk: Some(disk), ..Node::default() };
    let facts = Facts { node: Some(node), ..fragmented() };
    assert!(
        matches!(first_action(&facts), Some(Action::Refuse(why)) if why.contains("free space"))
    );
}

#[test]
fn nothing_is_repaired_for_the_operator_or_without_a_quorum() {
    assert_eq!(first_action(&Facts { is_managed: true, ..fragmented() }), None);
    assert_eq!(
        first_action(&Facts { listing: Listing::Failed(String::new()), ..fragmented() }),
        None
    );
}

#[test]
fn each_minor_version_has_its_own_fix() {
    let fixed = |minor, patch| {
        fixed_in(&EtcdVersion::new(3, minor, patch)).map(|version| version.to_string())
    };
    let found = [(4, 37), (5, 22), (5, 23), (6, 4), (6, 5), (7, 0)]
        .map(|(minor, patch)| fixed(minor, patch));
    let expected = [Some("3.5.23"), Some("3.5.23"), None, Some("3.6.5"), None, None];
    assert_eq!(found.each_ref().map(Option::as_deref), expected);
}

#[test]
fn no_repair_goes_on_while_a_silent_voter_may_be_alive() {
    let mut facts = fragmented();
    facts.space.full = vec![MemberId(1)];
    facts.members[2].listed.health = EtcdHealth::Unknown;
    let free_space = Repair::FreeSpace { compacts: true };
    assert_eq!(free_space.next(&facts), Action::Compact);
    assert_eq!(repair::refusal(&facts, MemberId(3)), None);
    let update = Repair::UpdatePeerUrl { member: MemberId(2), url: "https://new:2380".into() };
    assert!(matches!(update.next(&facts), Action::Wait(_)));

    facts.members[2].is_connection_unknown = true;
    assert!(repair::refusal(&facts, MemberId(3)).is_some());
    facts.members[2].is_connected = true;
    assert!(matches!(free_space.next(&facts), Action::Wait(_)));
}

#[test]
fn a_corrupt_member_that_was_stopped_can_be_removed() {
    let member = MemberId(3);
    let mut facts = fragmented();
    facts.members[2].listed.health = EtcdHealth::Unknown;
    facts.corrupt = vec![member];
    facts.declared_dead = vec![member];
    assert_eq!(first_action(&facts), Some(Action::Remove { member }));
}

#[test]
fn an_alarm_is_disarmed_only_once_no_database_is_near_its_quota() {
    let mut facts = fragmented();
    facts.space.full = vec![MemberId(1)];
    for (db, percent) in facts.space.databases.iter_mut().zip([10, 10, 93]) {
        db.quota = 100 << 20;
        db.size = percent << 20;
        db.in_use = 5 << 20;
    }
    assert_eq!(first_action(&facts), Some(Action::Defragment { member: MemberId(3) }));
    facts.space.databases[2].size = 5 << 20;
    assert_eq!(first_action(&facts), Some(Action::Disarm { member: MemberId(1) }));
}

#[test]
fn only_the_only_member_of_kubeadm_is_salvaged() {
    let repair = |stored_members, starter| {
        let faults = vec![Fault::Damaged(String::new())];
        let node = Some(Node { stored_members, starter, faults, ..Node::default() });
        let facts = Facts { node, listing: Listing::Failed(String::new()), ..Facts::default() };
        diagnose(&facts).into_iter().find_map(|finding| finding.repair)
    };
    assert_eq!(repair(1, Starter::Kubeadm), Some(Repair::Salvage));
    assert_eq!(repair(3, Starter::Kubeadm), None);
    assert_eq!(repair(0, Starter::Kubeadm), None, "it is unknown whether there are others");
    assert_eq!(repair(1, Starter::Other), None);
}

#[test]
fn what_was_not_observed_is_not_healthy() {
    let verdict = |facts: &Facts| Verdict::of(&checks(facts, &diagnose(facts)), &diagnose(facts));
    let mut facts = fragmented();
    facts.space.databases.clear();
    assert_eq!(verdict(&facts), Verdict::Unknown);
    let data = Sampled { keys: Some(7), ..Sampled::default() };
    facts.members.iter_mut().for_each(|member| member.data = Some(Ok(data.clone())));
    assert_eq!(verdict(&facts), Verdict::Unknown, "no member has named its cluster");
    let answer = Answer::Etcd(Etcd { cluster: ClusterId(1), members: Some(3), process: None });
    facts.contacts.push(Contact { url: "https://m1:2379".into(), role: Role::Found, answer });
    assert_eq!(verdict(&facts), Verdict::Healthy);
    facts.members[1].data = Some(Ok(Sampled { keys: Some(4), ..data }));
    assert_eq!(verdict(&facts), Verdict::Unhealthy);
    assert_eq!(verdict(&Facts::default()), Verdict::Unknown);
}

#[test]
fn no_check_passes_without_its_own_observation() {
    let passed = |facts: &Facts| {
        let outcomes = checks(facts, &[]).into_iter();
        let passed = outcomes.filter(|(_, outcome)| matches!(outcome, Outcome::Passed(_)));
        Vec::from_iter(passed.map(|(check, _)| check))
    };
    let node = Some(Node { has_etcd: true, ..Node::default() });
    assert_eq!(passed(&Facts { node: node.clone(), ..Facts::default() }), []);
    // These members have reported nothing but their health and the size of their databases.
    assert_eq!(
        passed(&Facts { node, ..fragmented() }),
        [Check::Quorum, Check::Members, Check::Space]
    );
}

#[test]
fn a_managed_node_without_a_quorum_is_sent_to_the_bare_recover() {
    let mut facts = Facts { listing: Listing::Failed(String::new()), ..fragmented() };
    facts.members.iter_mut().for_each(|member| member.listed.health = EtcdHealth::Unknown);
    for others in [vec![], vec!["10.0.0.2:2379".to_owned()]] {
        for faults in [vec![], vec![Fault::DataGone], vec![Fault::Damaged(String::new())]] {
            let recover = "keeper recover --cluster a".into();
            let starter = Starter::Keeper { recover, others: others.clone() };
            facts.node = Some(Node { starter, faults, ..Node::default() });
            let advice = &diagnose(&facts)[0].next;
            assert!(advice.contains("`keeper recover --cluster a`"), "{advice}");
        }
    }
}

#[test]
fn a_repair_ends_when_an_obstacle_appears_between_its_steps() {
    let refusal = |repair: &Repair, facts: Facts| match repair.next(&facts) {
        Action::Refuse(why) => why,
        action => panic!("{action:?}"),
    };
    let defragment = Repair::Defragment { members: vec![MemberId(2)] };
    let managed = Facts { is_managed: true, ..fragmented() };
    assert_eq!(refusal(&defragment, managed), LEFT_TO_OPERATOR);
    let corrupt = Facts { corrupt: vec![MemberId(3)], ..fragmented() };
    assert!(refusal(&defragment, corrupt).contains("CORRUPT"));

    let remove = Repair::Remove { member: MemberId(3) };
    let mut facts = fragmented();
    assert!(refusal(&remove, facts.clone()).contains("it responds"));
    facts.members[1].listed.health = EtcdHealth::Unknown;
    facts.members[2].listed.health = EtcdHealth::Unknown;
    assert!(refusal(&remove, facts.clone()).contains("no quorum without it"));
    facts.members[2].cannot_be_asked = true;
    assert!(refusal(&remove, facts).contains("none could be tried"));
}

#[test]
fn another_server_at_a_peer_url_is_not_called_silent() {
    let contact = Contact {
        url: "https://192.0.2.2:2380".into(),
        role: Role::Peer(MemberId(2)),
        answer: Answer::NoEtcdReply("it is no peer URL of etcd: 404".into()),
    };
    let facts = Facts { contacts: vec![contact], ..fragmented() };
    assert!(quorum::troubles(&facts)[0].symptom.contains("gives no reply of etcd"));
    assert!(quorum::advice_on_peers(&facts).contains("another program"));
}

#[test]
fn only_the_sound_one_of_two_voters_is_told_that_a_recovery_loses_nothing() {
    let is_told = |voters: usize, answer: fn(String) -> Answer, faults: &[Fault]| {
        let mut facts = Facts { listing: Listing::Failed(String::new()), ..fragmented() };
        facts.members.truncate(voters);
        facts.members.iter_mut().for_each(|member| member.listed.health = EtcdHealth::Unknown);
        let role = Role::Peer(MemberId(1));
        facts.contacts.push(Contact { url: String::new(), role, answer: answer(String::new()) });
        let starter = Starter::Keeper { recover: "keeper recover".into(), others: Vec::new() };
        let member = Some(MemberId(2));
        facts.node = Some(Node { member, starter, faults: faults.into(), ..Node::default() });
        let advice = "if m1 was reset or is gone for good, run `keeper recover` on this machine";
        diagnose(&facts).iter().any(|finding| finding.next.starts_with(advice))
    };
    assert!(is_told(2, Answer::Refused, &[]) && is_told(2, Answer::Silent, &[]));
    assert!(!is_told(3, Answer::Refused, &[]));
    assert!(!is_told(2, Answer::Untrusted, &[]), "the other member runs");
    assert!(!is_told(2, Answer::Refused, &[Fault::DataGone]));
}
