//! Elections on request.
//!
//! A voter campaigns at once when it gets Raft's `MsgTimeoutNow`, with which a leader hands over.
//! Roles are read from etcd's output, because a starting member serves no client without a leader.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use prost::Message as _;

use crate::http::Server;
use crate::wait::wait_for;

/// After this time the next voter campaigns, because one whose log is behind cannot win. Each
/// further campaign gets more time.
const CAMPAIGN: Duration = Duration::from_secs(2);
const MSG_TIMEOUT_NOW: i32 = 14;

/// A running voter, which the fixture or a keeper has started.
pub struct Voter {
    /// The URL at which its peers reach it.
    pub peer_url: String,
    /// A directory that [`Ca::write`](crate::pki::Ca::write) has filled, if that URL has TLS.
    pub pki: PathBuf,
    /// The file with its output since its start, at the level `info`.
    pub log: PathBuf,
}

/// Waits until one of these voters leads, and returns its index. It starts no election.
pub fn find_leader(voters: &[Voter]) -> usize {
    wait_for("a leader", || describe(voters), || leader_since(0, &roles(voters)?))
}

/// Holds an election unless one of these voters leads, and returns the leader's index. They must be
/// a quorum. The first of them campaigns first.
pub fn elect(voters: &[Voter]) -> usize {
    let context = || describe(voters);
    // A request for a vote is sent only once, so all must listen before the first campaigns.
    let cluster_ids: Vec<String> =
        wait_for("the peer ports", context, || voters.iter().map(Voter::cluster_id).collect());
    let mut campaigns = 0;
    let mut candidate = 0;
    let mut term = 0;
    let mut deadline = Instant::now();
    wait_for("an election", context, || {
        let roles = roles(voters)?;
        if let Some(leader) = leader_since(term, &roles) {
            return Some(leader);
        }
        if Instant::now() >= deadline {
            candidate = campaigns as usize % voters.len();
            campaigns += 1;
            // Only a follower obeys, and a new term makes a follower of a candidate.
            term = roles.iter().map(|role| role.term).max()? + 1;
            deadline = Instant::now() + CAMPAIGN * campaigns;
        }
        // A voter declines until it has applied its member list. Once it has campaigned, this term
        // is over and the message has no effect.
        if roles[candidate].term <= term {
            let message = RaftMessage { kind: MSG_TIMEOUT_NOW, to: roles[candidate].id, term };
            voters[candidate].send(&cluster_ids[candidate], &message);
        }
        None
    })
}

#[derive(Debug)]
struct Role {
    id: u64,
    term: u64,
    is_leader: bool,
}

/// A part of `raftpb.Message`.
#[derive(prost::Message)]
struct RaftMessage {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    to: u64,
    #[prost(uint64, tag = "4")]
    term: u64,
}

impl Voter {
    fn role(&self) -> Option<Role> {
        std::fs::read_to_string(&self.log).ok()?.lines().rev().find_map(parse_role)
    }

    fn cluster_id(&self) -> Option<String> {
        let server = Server { url: &self.peer_url, certificate: Some(&self.pki.join("peer.crt")) };
        Some(server.get("/members").ok()?.header("X-Etcd-Cluster-ID")?.to_owned())
    }

    fn send(&self, cluster_id: &str, message: &RaftMessage) {
        let cluster = format!("X-Etcd-Cluster-ID: {cluster_id}");
        let headers = [&cluster, "X-Server-Version: 3.5.0", "X-Min-Cluster-Version: 3.0.0"];
        let server = Server { url: &self.peer_url, certificate: Some(&self.pki.join("peer.crt")) };
        // etcd closes a connection that stalls, and the caller sends the message again.
        if let Err(error) = server.post("/raft", &headers, &message.encode_to_vec()) {
            eprintln!("{}: {error}", self.peer_url);
        }
    }
}

fn parse_role(line: &str) -> Option<Role> {
    let (message, _) = line.split_once(r#""msg":""#)?.1.split_once('"')?;
    let [id, "became", role, "at", "term", term] = Vec::from_iter(message.split(' '))[..] else {
        return None;
    };
    let id = u64::from_str_radix(id, 16).ok()?;
    Some(Role { id, term: term.parse().ok()?, is_leader: role == "leader" })
}

fn roles(voters: &[Voter]) -> Option<Vec<Role>> {
    voters.iter().map(Voter::role).collect()
}

/// The leader of the newest term, if that is `term` or a later one.
fn leader_since(term: u64, roles: &[Role]) -> Option<usize> {
    let newest = roles.iter().map(|role| role.term).fold(term, u64::max);
    roles.iter().position(|role| role.is_leader && role.term == newest)
}

fn describe(voters: &[Voter]) -> String {
    let line = |voter: &Voter| format!("{}: {:?}", voter.peer_url, voter.role());
    Vec::from_iter(voters.iter().map(line)).join("\n")
}
