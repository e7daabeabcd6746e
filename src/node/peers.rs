//! Asking the cluster's members who is a member: linearizable, in parallel, and only the right cluster's answer counts.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use etcd_operator_etcd::client::{EtcdClient, Member, Members, Tls};
use etcd_operator_etcd::wal::Owner;
use etcd_operator_types::{ClusterId, MemberId};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

use crate::clock::sleep;
use crate::contract::{Order, State};

/// Pause before each look whether a member knows a leader. An answer that is under way arrives in a tenth of that.
const LEADERLESS_PAUSE: Duration = Duration::from_millis(300);

/// Whose list counts. etcd makes a cluster's ID from the first member's name and URLs: a boot etcd that starts anew, on a machine that was installed or set back, has the
/// one of the cluster that once grew from it, and lists nobody but itself.
#[derive(Clone, Debug)]
pub struct Whose {
    cluster: ClusterId,
    /// Who asks.
    member: Option<MemberId>,
    /// Client URLs of the members as they were listed last; `None` = any list counts.
    known: Option<Vec<String>>,
}

impl Whose {
    /// As this node knows the cluster.
    #[must_use]
    pub fn of(cluster: ClusterId, member: Option<MemberId>, state: &State) -> Self {
        let known = (!state.known_endpoints.is_empty()).then(|| state.known_endpoints.clone());
        Self { cluster, member, known }
    }

    /// A longer list is the cluster's, whoever has come and gone since this node heard of it last.
    fn counts(&self, members: &[Member]) -> bool {
        let (Some(known), [only]) = (&self.known, members) else { return true };
        Some(only.id) == self.member || only.client_urls.iter().any(|url| known.contains(url))
    }
}

/// What came back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// A list that a quorum of the right cluster agreed on.
    Members(Members),
    /// None; why, per endpoint.
    Nothing(String),
}

/// Whom to ask: the order's endpoints and those last seen, without this member's own.
#[must_use]
pub fn others(order: &Order, state: &State) -> Vec<String> {
    let all: BTreeSet<&String> = order.ask.iter().chain(&state.known_endpoints).collect();
    all.into_iter().filter(|url| **url != order.etcd.client_url).cloned().collect()
}

/// Why an endpoint's answer is not the one.
enum Not {
    /// It does not list who asks: it counts if nobody does.
    Listed(Members),
    Answered(String),
}

/// Asks all endpoints at once. The first good answer wins, but for one that does not list who asks: another cluster with the same ID may be the fastest, and who is
/// removed never runs again. When all have answered or failed it does not wait for the rest of `limit`.
pub async fn ask(pki: &Path, endpoints: &[String], whose: &Whose, limit: Duration) -> Answer {
    let tls = match Tls::read(pki) {
        Ok(tls) => tls,
        Err(error) => {
            return Answer::Nothing(format!("cannot read the client certificate: {error}"));
        }
    };
    if endpoints.is_empty() {
        return Answer::Nothing("no endpoint of another member is known".to_owned());
    }
    let first = first(endpoints, |endpoint| {
        let (tls, whose) = (tls.clone(), whose.clone());
        async move {
            let members = ask_one(&endpoint, &tls, &whose, limit).await.map_err(Not::Answered)?;
            let is_listed = whose
                .member
                .is_none_or(|own| members.members.iter().any(|member| member.id == own));
            if is_listed { Ok(members) } else { Err(Not::Listed(members)) }
        }
    });
    let others = match first.await {
        Ok(members) => return Answer::Members(members),
        Err(others) => others,
    };
    let mut failures = BTreeSet::new();
    for other in others {
        match other {
            Not::Listed(members) => return Answer::Members(members),
            Not::Answered(why) => drop(failures.insert(why)),
        }
    }
    Answer::Nothing(failures.into_iter().collect::<Vec<_>>().join("; "))
}

/// Asks all endpoints at once. The first good answer wins.
pub async fn first<T, E, F>(endpoints: &[String], one: impl Fn(String) -> F) -> Result<T, Vec<E>>
where
    T: Send + 'static,
    E: Send + 'static,
    F: Future<Output = Result<T, E>> + Send + 'static,
{
    let mut tasks: JoinSet<_> = endpoints.iter().cloned().map(one).collect();
    let mut failures = Vec::new();
    while let Some(result) = tasks.join_next().await {
        match result {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(why)) => failures.push(why),
            // Nobody aborts them: it panicked, and has said so.
            Err(_) => {}
        }
    }
    Err(failures)
}

/// Has another member write: etcd syncs what it knows to be committed only with its next entry, and one that lost its power before that would still need the vote of
/// whoever was removed.
pub async fn settle(pki: &Path, endpoints: &[String], limit: Duration) {
    let Ok(tls) = Tls::read(pki) else { return };
    let one = |url: String| {
        let tls = tls.clone();
        async move { EtcdClient::new(&url, &tls).await?.write_and_read("removal").await }
    };
    if tokio::time::timeout(limit, first(endpoints, one)).await.is_ok_and(|done| done.is_ok()) {
        return;
    }
    tracing::warn!("no member has committed a write since the removal");
}

/// What becomes of this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Without {
    /// It is away for a while, and counts as a voter.
    Down,
    /// It is removed: the others need a quorum of their own number only.
    Removed,
}

/// Whether the other voters are a quorum without this member: each of them says itself that it takes part.
///
/// # Errors
/// Why not, as far as is known.
pub async fn others_are_a_quorum(
    pki: &Path,
    endpoints: &[String],
    own: Owner,
    without: Without,
    limit: Duration,
) -> Result<(), String> {
    // Who is to be away for a while is a member.
    let known = match without {
        Without::Down => Some(Vec::new()),
        Without::Removed => None,
    };
    let whose = Whose { cluster: own.cluster, member: Some(own.member), known };
    let members = match ask(pki, endpoints, &whose, limit).await {
        Answer::Members(members) => members.members,
        Answer::Nothing(why) => return Err(why),
    };
    let tls =
        Tls::read(pki).map_err(|error| format!("cannot read the client certificate: {error}"))?;
    let voters: Vec<_> = members.into_iter().filter(|m| !m.is_learner).collect();
    let mut tasks = JoinSet::new();
    for member in voters.iter().filter(|m| m.id != own.member).cloned() {
        let tls = tls.clone();
        tasks.spawn(async move {
            let says = first(&member.client_urls, |url| {
                let tls = tls.clone();
                async move {
                    let client = EtcdClient::new(&url, &tls).await.map_err(drop)?;
                    let status = client.status(limit).await.map_err(drop)?;
                    let is_it = (status.member_id, status.cluster_id) == (member.id, own.cluster);
                    if is_it && status.is_healthy() { Ok(()) } else { Err(()) }
                }
            });
            says.await.is_ok()
        });
    }
    let mut well = 0;
    while let Some(answer) = tasks.join_next().await {
        well += usize::from(answer.unwrap_or(false));
    }
    let others = voters.iter().filter(|m| m.id != own.member).count();
    let of = match without {
        Without::Down => voters.len(),
        Without::Removed => others,
    };
    if well > of / 2 {
        return Ok(());
    }
    Err(format!("{well} of the {others} other voters are healthy, which is not a quorum of {of}"))
}

async fn ask_one(
    endpoint: &str,
    tls: &Tls,
    whose: &Whose,
    limit: Duration,
) -> Result<Members, String> {
    let client = EtcdClient::new(endpoint, tls).await.map_err(|e| e.to_string())?;
    tokio::select! {
        answer = list(&client, whose, limit) => answer,
        () = leaderless(&client, limit) => Err(format!("{endpoint}: is up but has no leader")),
    }
}

/// Returns when a member said at two looks in a row that it knows no leader: then no linearizable answer is under way. Members that
/// start together after a power cut would otherwise wait for each other until `limit`.
async fn leaderless(client: &EtcdClient, limit: Duration) {
    let mut seen = 0;
    while seen < 2 {
        sleep(LEADERLESS_PAUSE).await;
        seen = match client.status(limit).await {
            Ok(status) if status.leader.is_none() => seen + 1,
            Ok(_) | Err(_) => 0,
        };
    }
}

async fn list(client: &EtcdClient, whose: &Whose, limit: Duration) -> Result<Members, String> {
    let members = client.member_list(limit).await.map_err(|e| e.to_string())?;
    if members.cluster_id != whose.cluster {
        return Err(format!(
            "{}: belongs to cluster {}, not {}",
            client.endpoint(),
            members.cluster_id,
            whose.cluster
        ));
    }
    if !whose.counts(&members.members) {
        return Err(format!(
            "{}: lists only itself and was not in the last member list that this node saw: it is another cluster with the same \
             ID",
            client.endpoint()
        ));
    }
    Ok(members)
}

/// Asks again and again until it is dropped, each endpoint on a connection that stays open.
pub struct Poll {
    answers: mpsc::Receiver<Members>,
    tasks: Vec<AbortHandle>,
}

impl Poll {
    /// Starts asking.
    #[must_use]
    pub fn start(
        pki: &Path,
        endpoints: &[String],
        whose: &Whose,
        every: Duration,
        limit: Duration,
    ) -> Self {
        let (sender, answers) = mpsc::channel(16);
        let pki = pki.to_owned();
        let tasks = endpoints
            .iter()
            .cloned()
            .map(|endpoint| {
                let (sender, pki, whose) = (sender.clone(), pki.clone(), whose.clone());
                let task = async move {
                    loop {
                        // Read anew each time it is connected: certificates are renewed in place.
                        if let Ok(tls) = Tls::read(&pki)
                            && let Ok(client) = EtcdClient::new(&endpoint, &tls).await
                        {
                            while let Ok(members) = list(&client, &whose, limit).await {
                                if sender.send(members).await.is_err() {
                                    return;
                                }
                                sleep(every).await;
                            }
                        }
                        sleep(every).await;
                    }
                };
                tokio::spawn(task).abort_handle()
            })
            .collect();
        Self { answers, tasks }
    }

    /// The next good answer. Never returns if there is nobody to ask.
    pub async fn next(&mut self) -> Members {
        match self.answers.recv().await {
            Some(members) => members,
            None => std::future::pending().await,
        }
    }
}

impl Drop for Poll {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stranger_that_lists_only_itself_says_nothing_of_the_others() {
        let member = |id: u64| Member {
            id: MemberId(id),
            name: String::new(),
            peer_urls: Vec::new(),
            client_urls: vec![format!("https://10.0.0.{id}:2379")],
            is_learner: false,
        };
        let known = State {
            known_endpoints: vec!["https://10.0.0.1:2379".into(), "https://10.0.0.2:2379".into()],
            ..State::default()
        };
        let whose = Whose::of(ClusterId(1), Some(MemberId(9)), &known);
        assert!(!whose.counts(&[member(7)]));
        assert!(whose.counts(&[member(2)]) && whose.counts(&[member(9)]));
        // All machines were replaced while this one was off.
        assert!(whose.counts(&[member(5), member(6), member(7)]));
        assert!(Whose::of(ClusterId(1), Some(MemberId(9)), &State::default()).counts(&[member(7)]));
    }
}
