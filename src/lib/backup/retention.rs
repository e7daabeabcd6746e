//! Decides which backups the retention policy removes. There is no I/O here.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;

use crate::manifest::Name;

/// A retention policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// The number of backups to retain. 0 retains all.
    pub max_count: usize,
    /// The maximum age of a backup, if there is one.
    pub max_age: Option<Duration>,
}

impl Retention {
    /// Creates a policy from a spec's values, in which an age of 0 or less means no limit.
    #[must_use]
    pub fn new(max_count: usize, max_age_seconds: i64) -> Self {
        Self {
            max_count,
            max_age: u64::try_from(max_age_seconds)
                .ok()
                .filter(|seconds| *seconds > 0)
                .map(Duration::from_secs),
        }
    }
}

/// The backups that exceed the policy, oldest first. The newest backup of each lineage is retained,
/// because after a recovery it is the last copy of that lineage's data. `spare`, the backup that
/// was just taken, is retained regardless of its name, because the clock may have been ahead for
/// earlier backups.
#[must_use]
pub fn surplus<'a, L: Ord>(
    backups: impl IntoIterator<Item = (&'a Name, L)>,
    retention: Retention,
    spare: Option<&Name>,
    now: Timestamp,
) -> Vec<Name> {
    let mut newest_first: Vec<(&Name, L)> = backups.into_iter().collect();
    newest_first.sort_by(|(left, _), (right, _)| right.cmp(left));
    let mut newest = BTreeMap::new();
    for (name, lineage) in &newest_first {
        newest.entry(lineage).or_insert(*name);
    }
    let too_old = |name: &Name| {
        let elapsed = Duration::try_from(now.duration_since(name.taken)).unwrap_or_default();
        retention.max_age.is_some_and(|limit| elapsed > limit)
    };
    let too_many = |rank: usize| retention.max_count > 0 && rank >= retention.max_count;
    let mut surplus = Vec::new();
    for (rank, (name, lineage)) in newest_first.iter().enumerate() {
        let is_protected = newest.get(lineage) == Some(name) || spare == Some(*name);
        if !is_protected && (too_many(rank) || too_old(name)) {
            surplus.push((*name).clone());
        }
    }
    surplus.reverse();
    surplus
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    fn name(day: i64) -> Name {
        let taken = Timestamp::from_second(1_700_000_000 + day * 86_400).unwrap();
        Name { taken, id: format!("run-{day}"), is_encrypted: false }
    }

    fn days(backups: &[(i64, &str)], retention: Retention, today: i64) -> Vec<i64> {
        let names: Vec<(Name, &str)> =
            backups.iter().map(|(day, cluster)| (name(*day), *cluster)).collect();
        let removed = surplus(
            names.iter().map(|(name, cluster)| (name, *cluster)),
            retention,
            None,
            name(today).taken,
        );
        removed.iter().map(|name| name.id.trim_start_matches("run-").parse().unwrap()).collect()
    }

    #[test]
    fn the_oldest_are_removed_and_the_newest_never_is() {
        let all = [(9, "a"), (1, "a"), (10, "a"), (2, "a")];
        assert_eq!(days(&all, Retention { max_count: 2, max_age: None }, 10), [1, 2]);
        assert_eq!(days(&all, Retention { max_count: 0, max_age: None }, 10), Vec::<i64>::new());
        assert_eq!(days(&all, Retention { max_count: 0, max_age: Some(DAY * 2) }, 10), [1, 2]);
        assert_eq!(
            days(&all, Retention { max_count: 3, max_age: Some(DAY / 2) }, 20),
            [1, 2, 9],
            "all too old: the newest stays"
        );
        assert_eq!(
            days(&all, Retention { max_count: 9, max_age: Some(DAY) }, -5),
            Vec::<i64>::new(),
            "a clock that was set back"
        );
    }

    #[test]
    fn the_backup_just_taken_stays_even_if_the_clock_was_ahead_earlier() {
        let ahead = [(name(100), "a"), (name(101), "a"), (name(1), "a")];
        let all = || ahead.iter().map(|(name, cluster)| (name, *cluster));
        for max_count in [1, 2] {
            let removed = surplus(
                all(),
                Retention { max_count, max_age: None },
                Some(&name(1)),
                name(1).taken,
            );
            assert!(!removed.contains(&name(1)), "{removed:?}");
        }
        assert!(
            surplus(all(), Retention { max_count: 2, max_age: None }, None, name(1).taken)
                .contains(&name(1))
        );
    }

    #[test]
    fn the_newest_of_an_earlier_lineage_stays() {
        let all = [(1, "before"), (2, "before"), (3, "after"), (4, "after"), (5, "after")];
        assert_eq!(days(&all, Retention { max_count: 2, max_age: None }, 5), [1, 3]);
    }
}
