//! A continuous backup over days, and up to a year, on a paused clock.
//!
//! The recorder, its upkeep, the snapshots, the fold and the planner are the real ones. etcd and the
//! store are simulated, and every size is a thousandth of the real one. `YEAR_LOG=1` prints what the
//! recorders do.

mod buckets;
mod cases;
mod checks;
mod clock;
mod etcd;
mod nodes;
mod owner;
mod store;

/// SplitMix64.
pub struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn below(&mut self, limit: i64) -> i64 {
        (self.next() % limit as u64) as i64
    }

    fn pick<'a, T>(&mut self, all: &'a [T]) -> &'a T {
        &all[self.below(all.len() as i64) as usize]
    }
}

fn simulate(test: impl AsyncFnOnce(Random)) {
    let seed = std::env::var("TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("TEST_SEED={seed}");
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(async {
        clock::start();
        test(Random(seed)).await;
    });
}
