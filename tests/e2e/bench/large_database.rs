//! Scaling from one member to three, a wiped leader and a restore on one large database, beside the
//! manual procedures. `GB=2` sets the database's size: compare with `GB=0.5` to see what grows faster
//! than the data. `TIMELINE=1` runs only the operator, and prints its logs.

use std::time::Duration;

use super::footprint::counters::peak_memory;
use super::manual_baseline::{
    Actor, compact, measured, print_result, replace_wiped_disk, until_backed_up,
};
use super::recovery::{Members, restore_by_hand, restore_by_operator};
use crate::support::{Fixture, seed_data, space};

/// Writes per second through the API, as for a wiped disk.
const API_RATE: u32 = 15;

/// A pivoted cluster on three nodes, with a large database.
struct Cluster {
    actor: Actor,
    fixture: Fixture,
    megabytes: usize,
}

#[test]
#[ignore = "needs a test bed; on request"]
fn scaling_a_wiped_leader_and_a_restore_beside_the_manual_procedures() {
    let seconds = Actor::all().into_iter().map(|actor| {
        let cluster = Cluster::of_one_member(actor, seed_data::megabytes_from_environment());
        let seconds = [
            cluster.measure(1, Cluster::scale_out),
            cluster.measure(2, Cluster::replace_leader),
            cluster.measure(2, Cluster::restore),
        ];
        cluster.assert_all_have_the_data();
        seconds
    });
    let [manual, operator] = Vec::from_iter(seconds)[..] else { return };
    for (index, operation) in ["scaling", "a wiped leader", "a restore"].into_iter().enumerate() {
        println!("== ratio for {operation}: {:.2}", operator[index] / manual[index]);
    }
}

impl Cluster {
    fn of_one_member(actor: Actor, megabytes: usize) -> Self {
        let cluster = Self { actor, fixture: actor.fixture(3), megabytes };
        let fixture = &cluster.fixture;
        actor.pivot(fixture, 1);
        seed_data::fill_with_objects(fixture, &fixture.endpoints()[0], megabytes);
        compact(fixture);
        println!("== {actor:?}: the database's size and use in MB: {:?}", space::sizes(fixture));
        cluster
    }

    /// Runs an operation once the default backup has so many copies, and returns its seconds.
    fn measure(&self, copies: usize, operation: fn(&Self) -> f64) -> f64 {
        if self.actor == Actor::Manual {
            return operation(self);
        }
        until_backed_up(&self.fixture, copies, self.megabytes);
        let mut seconds = 0.0;
        let peaks = peak_memory(&self.fixture.bed.options().all(), || seconds = operation(self));
        println!("== the peak memory of a process, in MiB: {peaks:?}");
        seconds
    }

    fn scale_out(&self) -> f64 {
        let Self { actor, fixture, .. } = self;
        let mut took = Duration::ZERO;
        let verdict = measured(*actor, fixture, API_RATE, || {
            took = seed_data::with_flushing(fixture, || actor.scale(fixture, 3));
        });
        print_result(*actor, "from one member to three", took, &verdict);
        took.as_secs_f64()
    }

    fn replace_leader(&self) -> f64 {
        let leader = self.fixture.leader();
        let (_, seconds, _) = replace_wiped_disk(self.actor, &self.fixture, &leader, "leader");
        seconds
    }

    fn restore(&self) -> f64 {
        f64::from(seed_data::with_flushing(&self.fixture, || match self.actor {
            Actor::Manual => restore_by_hand(&self.fixture, Members::OfScript),
            Actor::Operator => restore_by_operator(&self.fixture, "default"),
        }))
    }

    /// A restore of a state from before the fill would be quick.
    fn assert_all_have_the_data(&self) {
        let sizes = space::sizes(&self.fixture);
        let has_data = |(_, used): &(i64, i64)| *used >= self.megabytes as i64;
        assert!(sizes.len() == 3 && sizes.iter().all(has_data), "{sizes:?}");
    }
}
