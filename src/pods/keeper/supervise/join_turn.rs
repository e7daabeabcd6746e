//! Lets learners that were added together start one after the other.
//!
//! A joining etcd opens its peer port, and serves that port only after it has queried its peers. So
//! learners that start at the same moment would wait 7 s for each other. A learner whose name is
//! listed has finished its queries.

use std::time::{Duration, Instant};

use etcd_operator_etcd::client::Member;

/// How often the member list is read while a learner waits for its turn.
pub(super) const POLL: Duration = Duration::from_millis(50);
/// The longest wait for each earlier learner, whose node may be down.
const PATIENCE: Duration = Duration::from_millis(400);

#[derive(Default)]
pub(super) struct JoinTurn {
    waiting_since: Option<Instant>,
}

impl JoinTurn {
    /// Whether the learner with this peer URL may start. Learners take turns in the order of those URLs.
    pub(super) fn has_come(&mut self, peer_url: &str, members: &[Member], now: Instant) -> bool {
        let is_earlier = |member: &&Member| {
            member.is_learner && member.peer_urls.first().is_some_and(|url| url.as_str() < peer_url)
        };
        let earlier = Vec::from_iter(members.iter().filter(is_earlier));
        let longest_wait: Duration = earlier.iter().map(|_| PATIENCE).sum();
        let waited = now - *self.waiting_since.get_or_insert(now);
        let has_come =
            waited >= longest_wait || earlier.iter().all(|learner| !learner.name.is_empty());
        if has_come {
            self.waiting_since = None;
        }
        has_come
    }
}

#[cfg(test)]
mod tests {
    use etcd_operator_types::MemberId;

    use super::*;

    fn url(number: u64) -> String {
        format!("https://10.0.0.{number}:2380")
    }

    fn learners(names: [&str; 3]) -> Vec<Member> {
        let learner = |(number, name): (u64, &str)| Member {
            id: MemberId(number),
            name: name.into(),
            peer_urls: vec![url(number)],
            client_urls: Vec::new(),
            is_learner: true,
        };
        let voter = Member { is_learner: false, ..learner((0, "boot")) };
        (1..).zip(names).map(learner).chain([voter]).collect()
    }

    #[test]
    fn a_learner_starts_once_all_earlier_ones_have_a_name_or_have_had_their_time() {
        let start = Instant::now();
        let mut turn = JoinTurn::default();
        for (number, names, millis, has_come) in [
            (1, ["", "", ""], 0, true),
            (3, ["", "", ""], 0, false),
            (3, ["cp1-1", "", ""], 100, false),
            (3, ["cp1-1", "cp2-1", ""], 200, true),
            // After a start, the timer of the next join begins at zero.
            (3, ["", "cp2-1", ""], 1000, false),
            (3, ["", "cp2-1", ""], 1799, false),
            (3, ["", "cp2-1", ""], 1800, true),
        ] {
            let now = start + Duration::from_millis(millis);
            assert_eq!(turn.has_come(&url(number), &learners(names), now), has_come, "{millis}");
        }
    }
}
