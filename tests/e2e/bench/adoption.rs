//! The pause of a single kubeadm node while it is adopted and released, and the time for three.

use std::time::Instant;

use crate::support::kubeadm::ADOPT;
use crate::support::workload::RATE;
use crate::support::{Fixture, seed_data};

#[test]
#[ignore = "needs a test bed; on request"]
fn pause_of_one_node() {
    let fixture = Fixture::kubeadm(1);
    let endpoint = format!("https://{}:2379", fixture.bed.options().all()[0].ip());
    for megabytes in [10, 1000] {
        seed_data::fill(&fixture, &endpoint, megabytes);
        let adoption =
            fixture.under_workload(None, RATE, || drop(fixture.adopt(&["--allow-pause"])));
        println!("== {megabytes} MB, adopt: {adoption}");
        let release = fixture.under_workload(None, RATE, || fixture.release(&["--allow-pause"]));
        println!("== {megabytes} MB, release: {release}");
        assert!(adoption.discrepancies.is_empty() && release.discrepancies.is_empty());
    }
}

#[test]
#[ignore = "needs a test bed; on request"]
fn time_for_three_nodes() {
    let fixture = Fixture::kubeadm(3);
    for command in [&ADOPT[..], &["release"]] {
        let started = Instant::now();
        fixture.succeed(&mut fixture.operator_command(command));
        println!("== {}: {:.0} s", command[0], started.elapsed().as_secs_f32());
    }
}
