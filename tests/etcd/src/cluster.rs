//! A cluster of voters.

use std::sync::Arc;
use std::time::Duration;

use crate::lag::{Lag, Proxies};
use crate::pki::Ca;
use crate::wait::wait_for;
use crate::{Member, Timeouts, Voter, elect, find_leader, ports};

/// The members `m0`, `m1` and so on, which are killed when they are dropped.
pub struct Cluster {
    /// A test may change them before their start, and may take them out.
    pub members: Vec<Member>,
    /// The CA of their certificates.
    pub ca: Ca,
    timeouts: Timeouts,
    proxies: Option<Arc<Proxies>>,
}

impl Cluster {
    /// A cluster that serves, without TLS and with these further flags.
    pub fn start(size: usize, flags: &[&str]) -> Self {
        Self::new(size, "http", flags).started()
    }

    /// A cluster that has not started. The scheme is `http` or `https`.
    pub fn new(size: usize, scheme: &str, flags: &[&str]) -> Self {
        let ca = Ca::new();
        let member = |index| {
            let mut member = Member::new(&format!("m{index}"), scheme).with_certificates(&ca);
            member.flags.extend(flags.iter().map(ToString::to_string));
            member
        };
        Self::of((0..size).map(member).collect(), ca)
    }

    /// A cluster of these members, which have not started.
    pub fn of(members: Vec<Member>, ca: Ca) -> Self {
        let timeouts = Timeouts::for_voters(members.len());
        let mut cluster = Self { members, ca, timeouts, proxies: None };
        cluster.set_initial_cluster();
        cluster.with_timeouts(timeouts)
    }

    /// Changes the timeouts, before the start.
    pub fn with_timeouts(mut self, timeouts: Timeouts) -> Self {
        self.timeouts = timeouts;
        self.members.iter_mut().for_each(|member| member.set_timeouts(timeouts));
        self
    }

    /// Prepares for [`Self::lag`], before the start. The peers then use no TLS.
    pub fn with_peer_proxies(mut self) -> Self {
        let proxies = self.proxies.insert(Arc::default());
        for member in &mut self.members {
            let port = ports::port();
            member.peer = ports::url("http");
            member.flags.retain(|flag| !flag.starts_with("--peer-"));
            member.set_flag("initial-advertise-peer-urls", member.peer.clone());
            member.set_flag("listen-peer-urls", format!("http://127.0.0.1:{port}"));
            proxies.add(member.peer.clone(), port);
        }
        self.set_initial_cluster();
        self
    }

    /// The cluster after [`Self::start_all`].
    pub fn started(mut self) -> Self {
        self.start_all();
        self
    }

    /// Starts all members, and waits until each serves. With stable timeouts the first one leads.
    pub fn start_all(&mut self) {
        self.members.iter_mut().for_each(Member::start_listening);
        let elected = self.elect_if_stable();
        self.members.iter().for_each(Member::wait_until_serving);
        if elected.is_some_and(|index| index != 0) {
            self.move_leader(&self.members[0]);
        }
    }

    /// Waits until each member that runs serves under a leader. Call it when the leader has gone:
    /// with stable timeouts, it holds the election.
    pub fn wait_for_leader(&self) -> &Member {
        self.elect_if_stable();
        for member in self.active() {
            member.etcdctl(&["get", "any"]);
        }
        self.leader()
    }

    /// The member that leads.
    pub fn leader(&self) -> &Member {
        self.active().nth(find_leader(&self.voters())).unwrap()
    }

    /// The first member that runs and does not lead.
    pub fn follower(&self) -> &Member {
        let leader = self.leader();
        self.active().find(|member| member.name != leader.name).unwrap()
    }

    /// Transfers the leadership, and waits until this member has it.
    pub fn move_leader(&self, to: &Member) {
        let id = format!("{:x}", to.id());
        let transfer = || self.leader().try_etcdctl(&["move-leader", &id]);
        wait_for("the transfer", || format!("{:?}", transfer()), || transfer().ok());
    }

    /// Delays each Raft message to a follower. It still responds to clients, from an older state.
    /// With a delay of 5 s or more, its connections to its peers time out.
    pub fn lag(&self, member: &Member, delay: Duration) -> Lag {
        self.proxies.as_ref().expect("lag needs with_peer_proxies").lag(&member.peer, delay)
    }

    fn elect_if_stable(&self) -> Option<usize> {
        (self.timeouts == Timeouts::Stable).then(|| elect(&self.voters()))
    }

    fn set_initial_cluster(&mut self) {
        let all = Vec::from_iter(self.members.iter().map(Member::as_peer)).join(",");
        self.members.iter_mut().for_each(|member| member.set_flag("initial-cluster", &all));
    }

    fn active(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.is_active())
    }

    fn voters(&self) -> Vec<Voter> {
        self.active().map(Member::as_voter).collect()
    }
}
