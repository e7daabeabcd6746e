//! Hand-written histories of clean runs.

use etcd_operator_witness::history::{
    Event, History, ListSample, Member, Object, Outcome, ReadBack, Status, StatusSample, Watch,
    Write,
};

pub const SECOND: u64 = 1_000_000;
const POLL: u64 = 100_000;
const CLUSTER: u64 = 0xc1;
pub const BOOT: u64 = 0xb0;
/// The run lasts this long.
pub const END: u64 = 20 * SECOND;
/// When boot etcd is removed.
pub const REMOVAL: u64 = 16 * SECOND;

pub fn voter(id: u64) -> Member {
    let name = if id == BOOT { "boot".to_string() } else { format!("cp{id}-1") };
    Member { id, name, learner: false, client_urls: vec![url(id)] }
}

pub fn learner(id: u64) -> Member {
    Member { learner: true, ..voter(id) }
}

fn url(id: u64) -> String {
    if id == BOOT { "https://10.0.0.1:12379".into() } else { format!("https://10.0.0.{id}:2379") }
}

pub fn voters(ids: &[u64]) -> Vec<Member> {
    ids.iter().map(|id| voter(*id)).collect()
}

pub fn with_learner(ids: &[u64], learner_id: u64) -> Vec<Member> {
    let mut members = voters(ids);
    members.push(learner(learner_id));
    members
}

/// The member lists and their start times.
pub fn phases() -> Vec<(u64, Vec<Member>)> {
    vec![
        (0, voters(&[BOOT])),
        (2 * SECOND, with_learner(&[BOOT], 1)),
        (4 * SECOND, voters(&[BOOT, 1])),
        (7 * SECOND, with_learner(&[BOOT, 1], 2)),
        (8 * SECOND, voters(&[BOOT, 1, 2])),
        (12 * SECOND, with_learner(&[BOOT, 1, 2], 3)),
        (13 * SECOND, voters(&[BOOT, 1, 2, 3])),
        (REMOVAL, voters(&[1, 2, 3])),
    ]
}

/// A clean pivot.
pub fn pivot() -> History {
    recorded(phases())
}

/// A run with these member lists, in which every listed member responds and nothing fails.
pub fn recorded(phases: Vec<(u64, Vec<Member>)>) -> History {
    let mut history = History {
        rate: 50,
        writing: Some((0, END)),
        boot_endpoint: Some(url(BOOT)),
        endpoints: [BOOT, 1, 2, 3].map(url).to_vec(),
        objects: vec![
            Object { resource: "configmaps".into(), name: "a".into() },
            Object { resource: "leases.coordination.k8s.io".into(), name: "a".into() },
        ],
        ..History::default()
    };
    history.watches = history
        .objects
        .iter()
        .map(|object| Watch { resource: object.resource.clone(), from: 100, ..Watch::default() })
        .collect();

    for (value, due) in (0..END).step_by(20_000).enumerate() {
        let (object, rv) = (value % 2, 101 + value as u64);
        history.writes.push(Write { object, due, outcome: Outcome::Acked { at: due + 6_000, rv } });
        history.watches[object].events.push(Event { at: due + 8_000, object: Some(object), rv });
        history.read_back.insert(object, ReadBack::Found { value: Some(value), rv });
    }
    for at in (0..END).step_by(POLL as usize) {
        let (_, members) = phases.iter().rfind(|(from, _)| *from <= at).unwrap();
        let set = history.member_set(members.clone());
        let leader = if at < REMOVAL - SECOND { BOOT } else { 1 };
        for (endpoint, id) in [BOOT, 1, 2, 3].into_iter().enumerate() {
            let listed = members.iter().find(|member| member.id == id);
            let answer = listed.map(|member| status(member, leader, at));
            history.statuses.push(StatusSample { endpoint, at: at + 3_000, answer });
            if listed.is_some_and(|member| !member.learner) {
                history.lists.push(ListSample {
                    endpoint,
                    sent: at,
                    at: at + 4_000,
                    cluster: CLUSTER,
                    set,
                });
            }
        }
    }
    history
}

fn status(member: &Member, leader: u64, at: u64) -> Status {
    Status {
        cluster: CLUSTER,
        member: member.id,
        revision: 1_000 + i64::try_from(at / 20_000).unwrap(),
        leader,
        term: if leader == BOOT { 2 } else { 3 },
        index: 5_000 + at / 20_000,
        learner: member.learner,
        version: "3.6.16".into(),
        errors: Vec::new(),
    }
}
