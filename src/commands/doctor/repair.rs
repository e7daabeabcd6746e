//! Takes the planner's repair steps, one at a time.
//!
//! After each step the cluster is observed until it has a quorum and every member that was healthy
//! at the start is healthy again. If that takes over a minute, the repair stops before it can harm
//! another member.

use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_etcd::client::{CALL_TIMEOUT, EtcdClient};
use etcd_operator_etcd::compaction;
use etcd_operator_etcd::dial::Endpoint;
use etcd_operator_etcd::error::{ErrorKind, EtcdError};
use etcd_operator_plan::diagnosis::repair::Action;
use etcd_operator_plan::diagnosis::{Facts, Listing, Repair};
use etcd_operator_plan::{EtcdHealth, ListedMember};
use etcd_operator_types::MemberId;

use crate::examine::Doctor;
use crate::salvage::Console;

/// The time between the two samples of an observation.
const SAMPLE_GAP: Duration = Duration::from_millis(200);
/// How long the cluster may take to be ready for a step, or to recover from one.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The limit for a snapshot, a compaction or a defragmentation.
pub const WORK_TIMEOUT: Duration = Duration::from_secs(3600);
/// The most steps of one repair. It ends a loop, as when something unknown keeps undoing a transfer
/// of the leadership.
const MAX_STEPS: usize = 50;

fn healthy(facts: &Facts) -> impl Iterator<Item = &ListedMember> {
    let all = facts.members.iter().map(|member| &member.listed);
    all.filter(|member| matches!(member.health, EtcdHealth::Healthy { .. }))
}

/// The repairs of one command.
pub struct Repairs<'a> {
    console: &'a dyn Console,
    doctor: &'a mut Doctor,
    /// The last observation, with the steps that have been taken.
    facts: Facts,
    /// The members that were healthy at the start, and must be after each step.
    healthy: Vec<MemberId>,
}

/// Why a repair has stopped.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum RepairError {
    #[error("{0}")]
    Stopped(String),
    #[error("{0}; it is safe to run this again")]
    Etcd(#[from] EtcdError),
}

fn no_healthy_voter() -> RepairError {
    RepairError::Stopped("no voter is healthy".into())
}

/// Transfers the leadership. It is no failure if an election gets there first, because the next
/// step is planned from a new observation.
async fn move_leader(leader: &EtcdClient, to: MemberId) -> Result<(), EtcdError> {
    let term = leader.status(CALL_TIMEOUT).await?.raft_term;
    let Err(error) = leader.move_leader(to).await else { return Ok(()) };
    let has_moved = error.kind() == ErrorKind::NotLeader
        || leader.status(CALL_TIMEOUT).await.is_ok_and(|status| status.raft_term > term);
    if has_moved { Ok(()) } else { Err(error) }
}

impl<'a> Repairs<'a> {
    /// Observes the cluster again, because the administrator may have taken long to confirm.
    ///
    /// # Errors
    /// When it has no quorum, or a member that is healthy in `facts` no longer is.
    pub async fn begin(
        doctor: &'a mut Doctor,
        facts: &Facts,
        console: &'a dyn Console,
    ) -> Result<Self, RepairError> {
        let healthy = healthy(facts).map(|member| member.id).collect();
        let mut repairs = Self { console, doctor, facts: facts.clone(), healthy };
        repairs.settle().await.map(|()| repairs)
    }

    /// Checks that etcd accepts a write. Returns `false` without trying if a NOSPACE or CORRUPT
    /// alarm is still raised.
    ///
    /// # Errors
    /// When the write fails.
    pub async fn check_writes(self) -> Result<bool, RepairError> {
        let is_writable = self.facts.space.full.is_empty() && self.facts.corrupt.is_empty();
        if is_writable {
            self.voter()?.accepts_writes().await?;
        }
        Ok(is_writable)
    }

    /// Takes the steps of one repair, and checks the cluster after each.
    ///
    /// # Errors
    /// When a step fails, is refused, or leaves the cluster less healthy.
    pub async fn carry_out(&mut self, repair: &Repair) -> Result<(), RepairError> {
        let mut steps = 0;
        let mut since = clock::instant();
        loop {
            match repair.next(&self.facts) {
                Action::Done => return Ok(()),
                Action::Refuse(why) => return Err(RepairError::Stopped(why)),
                Action::Wait(_) if since.elapsed() < SETTLE_TIMEOUT => {}
                Action::Wait(what) => {
                    return Err(RepairError::Stopped(format!("timed out waiting for {what}")));
                }
                _ if steps >= MAX_STEPS => {
                    return Err(RepairError::Stopped("it makes no progress".into()));
                }
                action => {
                    self.take(action).await?;
                    steps += 1;
                    since = clock::instant();
                }
            }
            self.settle().await?;
        }
    }

    async fn take(&mut self, action: Action) -> Result<(), RepairError> {
        let name = |id| self.facts.name(id);
        match action {
            Action::UpdatePeerUrl { member, url } => {
                return self.update_peer_url(member, &url).await;
            }
            Action::Remove { member } => {
                self.console.say(&format!("Removing {}", name(member)));
                self.voter()?.member_remove(member).await?;
            }
            Action::Compact => self.compact().await?,
            Action::Defragment { member } => {
                self.console.say(&format!("Defragmenting {}", name(member)));
                self.client(member)?.defragment(WORK_TIMEOUT).await?;
                self.facts.space.defragmented.insert(0, (member, clock::now()));
            }
            Action::Disarm { member } => {
                self.console.say(&format!("Disarming the alarm of {}", name(member)));
                self.voter()?.disarm_no_space(member).await?;
                self.facts.space.disarmed.insert(0, (member, clock::now()));
            }
            Action::MoveLeader { from, to } => {
                self.console.say(&format!(
                    "Moving the leadership from {} to {}",
                    name(from),
                    name(to)
                ));
                move_leader(&self.client(from)?, to).await?;
            }
            Action::Wait(_) | Action::Refuse(_) | Action::Done => {}
        }
        Ok(())
    }

    async fn update_peer_url(&mut self, id: MemberId, url: &str) -> Result<(), RepairError> {
        self.console.say(&format!("Changing the peer URL of {} to {url}", self.facts.name(id)));
        let member = self.facts.members.iter().find(|member| member.listed.id == id);
        let old =
            member.and_then(|member| member.listed.peer_urls.first().cloned()).unwrap_or_default();
        let client = self.voter()?;
        client.member_update(id, url).await?;
        // The peers now close their connections to the member. Wait for that, so that the next
        // observation shows whether they can open new ones.
        clock::sleep(Duration::from_secs(3)).await;
        let Err(error) = self.settle().await else { return Ok(()) };
        self.console.say(&format!("Changing it back to {old}"));
        self.voter().unwrap_or(client).member_update(id, &old).await?;
        Err(error)
    }

    async fn compact(&mut self) -> Result<(), RepairError> {
        let voters = healthy(&self.facts).filter(|member| !member.is_learner);
        let clients = voters.map(|member| self.client(member.id)).collect::<Result<Vec<_>, _>>()?;
        let endpoints: Vec<&dyn Endpoint> =
            clients.iter().map(|client| client as &dyn Endpoint).collect();
        let revision = compaction::current_revision(&endpoints, SETTLE_TIMEOUT).await?;
        let revision = revision.ok_or_else(no_healthy_voter)?;
        self.console.say(&format!("Compacting the revisions before {revision}"));
        compaction::compact(&endpoints, revision, WORK_TIMEOUT).await?;
        self.facts.space.is_compacted = true;
        self.facts.space.top_consumer = self.doctor.top_consumer();
        Ok(())
    }

    /// Observes until there is a quorum, and the members that were healthy are so again.
    async fn settle(&mut self) -> Result<(), RepairError> {
        let since = clock::instant();
        loop {
            self.facts =
                self.doctor.observe_again(std::mem::take(&mut self.facts), SAMPLE_GAP).await;
            let is_lost = |id: &&MemberId| healthy(&self.facts).all(|member| member.id != **id);
            let why = match (self.healthy.iter().find(is_lost), &self.facts.listing) {
                (_, Listing::Failed(why) | Listing::Denied(why)) => {
                    format!("etcd does not serve: {why}")
                }
                (Some(id), _) => format!("{} is no longer healthy", self.facts.name(*id)),
                (None, Listing::Linearizable) => return Ok(()),
            };
            if since.elapsed() > SETTLE_TIMEOUT {
                return Err(RepairError::Stopped(format!(
                    "{why}; run `etcd-operator doctor` again"
                )));
            }
            clock::sleep(SAMPLE_GAP).await;
        }
    }

    fn client(&self, member: MemberId) -> Result<EtcdClient, RepairError> {
        let silent =
            || RepairError::Stopped(format!("{} does not respond", self.facts.name(member)));
        self.doctor.client_of(member).ok_or_else(silent)
    }

    /// A healthy voter, if possible a follower with a fast disk.
    ///
    /// # Errors
    /// When there is none.
    pub fn voter(&self) -> Result<EtcdClient, RepairError> {
        let leads = |member: &ListedMember| {
            matches!(member.health, EtcdHealth::Healthy { is_leader: true, .. })
        };
        let best = healthy(&self.facts)
            .filter(|member| !member.is_learner)
            .min_by_key(|member| (member.is_slow, leads(member)));
        self.client(best.ok_or_else(no_healthy_voter)?.id)
    }
}
