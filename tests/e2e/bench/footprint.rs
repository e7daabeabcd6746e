//! What an adoption costs a control plane: CPU, memory, requests to etcd, and its highest rate.
//!
//! One cluster is measured with kubeadm alone, adopted with the default settings, and after the
//! release. The baseline is the mean of the first and the last, which cancels a steady drift.

mod counters;

use std::thread::sleep;
use std::time::Duration;

use etcd_operator_witness::workload::{Pace, Report, Workload};

use self::counters::Usage;
use crate::support::Fixture;
use crate::support::backups::until_nodes_record;
use crate::support::kubeadm::{ADOPT, LIMIT};

/// A control plane that has just started needs a quarter more CPU at rest, which would flatter the
/// operator. So it first gets some load, and then this pause.
const WARM_UP: Duration = Duration::from_secs(30);
/// The relays return to their own members after this time.
const SETTLE: Duration = Duration::from_secs(10);
/// Both are multiples of 10 s, the period of the kubelets' and the agents' regular work.
const IDLE: Duration = Duration::from_secs(30);
const LOADED: Duration = Duration::from_secs(20);
/// Requests per second under load, to all API servers together.
const RATE: u32 = 100;
/// How long each rate is tried in the search for the highest.
const TRIAL: Duration = Duration::from_secs(5);
const MAX_TRIALS: usize = 8;
/// The ratio of two rates in that search.
const STEP: f64 = 1.1;
/// The search starts at this share of the throughput, because an overload outlasts its trial.
const FIRST_SHARE: f64 = 0.75;
const P99_LIMIT: Duration = Duration::from_secs(1);

#[test]
#[ignore = "needs a test bed; on request"]
fn one_node() {
    compare(1, &["--allow-pause"]);
}

#[test]
#[ignore = "needs a test bed; on request"]
fn three_nodes() {
    compare(3, &[]);
}

/// `flags` are for both `adopt` and `release`.
fn compare(nodes: u8, flags: &[&str]) {
    let fixture = Fixture::kubeadm(nodes);
    throughput(&fixture);
    sleep(WARM_UP);
    let before = measure(&fixture, "kubeadm alone");

    fixture.succeed(fixture.operator_command(&ADOPT).args(flags));
    until_nodes_record(&fixture, usize::from(nodes).min(2));
    until_expiry_is_read(&fixture);
    let adopted = measure(&fixture, "adopted");

    fixture.release(flags);
    fixture.until("the operator's processes have exited", LIMIT, || {
        !counters::operator_runs(&fixture.bed.options().all())
    });
    let after = measure(&fixture, "released");

    let print_row = |name: &str, figure: fn(&Footprint) -> f64| {
        let [before, adopted, after] = [&before, &adopted, &after].map(figure);
        let percent = 100.0 * adopted / before.midpoint(after);
        println!(
            "== {name}: alone {before:.0} and {after:.0}, adopted {adopted:.0} ({percent:.0}%)"
        );
    };
    print_row("idle, millicores", |footprint| footprint.idle.millicores());
    print_row("under load, millicores", |footprint| footprint.loaded.millicores());
    print_row("highest rate, requests/s", |footprint| footprint.highest_rate);
}

/// The pod that reads the certificates' dates runs a minute after an adoption, and then once a day.
fn until_expiry_is_read(fixture: &Fixture) {
    let report = "var/lib/etcd-operator/kube-system/kube-etcd/agent/expiry.json";
    let nodes = fixture.bed.options().all();
    fixture.until("the certificates' dates are read", LIMIT, || {
        nodes.iter().all(|node| fixture.bed.layout.disk(node, report).exists())
    });
}

struct Footprint {
    idle: Usage,
    loaded: Usage,
    highest_rate: f64,
}

fn measure(fixture: &Fixture, state: &str) -> Footprint {
    let nodes = fixture.bed.options().all();
    fixture.until_api_servers_are_ready();
    fixture.bed.settle_disk().unwrap();
    sleep(SETTLE);
    let idle = Usage::during(&nodes, IDLE);
    println!("== {state}, idle\n{idle}");

    let (report, loaded) = under_load(fixture, RATE.into(), || Usage::during(&nodes, LOADED));
    println!("== {state}, {RATE} requests/s: p99 {:.0?}; {report}\n{loaded}", p99(&report));

    let highest_rate = highest_rate(fixture);
    println!("== {state}: {highest_rate:.0} requests/s keep a p99 of {P99_LIMIT:?}");
    Footprint { idle, loaded, highest_rate }
}

/// Steps up or down until the verdict changes. Returns 0 if no rate passes.
fn highest_rate(fixture: &Fixture) -> f64 {
    let mut rate = throughput(fixture) * FIRST_SHARE;
    let mut passed = None;
    let mut has_failed = false;
    for _ in 0..MAX_TRIALS {
        let (report, ()) = under_load(fixture, (rate as u32).into(), || sleep(TRIAL));
        println!("   {rate:.0} requests/s: p99 {:.0?}; {report}", p99(&report));
        if report.failures.is_empty() && p99(&report) <= P99_LIMIT {
            passed = Some(rate);
            rate *= STEP;
        } else {
            has_failed = true;
            rate /= STEP;
        }
        if has_failed && passed.is_some() {
            break;
        }
    }
    passed.unwrap_or(0.0)
}

/// The requests per second of clients that wait for their responses, and so cause no overload.
fn throughput(fixture: &Fixture) -> f64 {
    let pace = Pace { rate: 10_000, max_in_flight: 16 };
    let (report, ()) = under_load(fixture, pace, || sleep(TRIAL));
    let throughput = report.waits.len() as f64 / TRIAL.as_secs_f64();
    println!("   {throughput:.0} requests/s with {} in flight to each server", pace.max_in_flight);
    throughput
}

/// Unlike [`Fixture::under_workload`], this sends requests only for as long as `observe` takes.
fn under_load<T>(fixture: &Fixture, pace: Pace, observe: impl FnOnce() -> T) -> (Report, T) {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let servers = fixture.bed.state.api_servers().unwrap();
    let kubeconfig = fixture.bed.layout.kubeconfig();
    let workload = runtime.block_on(Workload::start(&kubeconfig, &servers, pace)).unwrap();
    let observed = observe();
    (runtime.block_on(workload.stop()), observed)
}

fn p99(report: &Report) -> Duration {
    report.waits[report.waits.len() * 99 / 100]
}
