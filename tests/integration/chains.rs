//! Our verifier of X.509 chains under a differential fuzzer, with that of Go as the oracle.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use etcd_operator_tls::{Roots, Usage, has_name};
use rustls::pki_types::{CertificateDer, UnixTime};

/// That of the generator.
const NOW: Duration = Duration::from_secs(1_800_000_000);

/// Go refuses such an address since 1.27. etcd's releases are built with an earlier Go and accept it,
/// so a refusal would cut a running cluster's API servers off at the upgrade of the relay.
const ACCEPTED_BY_ETCDS_GO: &str = "IPv4-mapped IPv6 address";

/// The chain starts with the root, and the host is empty for a client.
fn accepts(host: &str, chain: &[&str]) -> bool {
    let decode = |text: &&str| CertificateDer::from(hex::decode(text).unwrap());
    let mut chain = Vec::from_iter(chain.iter().map(decode));
    let (roots, leaf) = (Roots(vec![chain.remove(0)]), chain.pop().unwrap());
    let usage = if host.is_empty() { Usage::Client } else { Usage::Server };
    roots.verify(&leaf, &chain, usage, UnixTime::since_unix_epoch(NOW)).is_ok()
        && (host.is_empty() || has_name(&leaf, host))
}

#[test]
#[ignore = "needs Go; long"]
fn no_chain_is_accepted_that_go_refuses() {
    let [seed, count] = [("TEST_SEED", "1"), ("CHAINS", "20000")]
        .map(|(name, default)| std::env::var(name).unwrap_or(default.into()));
    let mut go = Command::new("go");
    // With the flags of tests/bed/go/build.sh, the standard library is in the build cache already.
    go.args(["run", "-trimpath", "-gcflags=all=-dwarf=false", "./chains", &seed, &count]);
    go.env("CGO_ENABLED", "0").stdout(Stdio::piped());
    let mut go =
        go.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/conformance")).spawn().unwrap();
    let (mut by_both, mut only_by_go, mut only_by_us) = (0, 0, BTreeMap::new());
    for line in BufReader::new(go.stdout.take().unwrap()).lines().map(Result::unwrap) {
        let fields = Vec::from_iter(line.split('\t'));
        match (fields[0] == "accepted", accepts(fields[1], &fields[2..])) {
            (true, true) => by_both += 1,
            (true, false) => only_by_go += 1,
            (false, true) if fields[0].contains(ACCEPTED_BY_ETCDS_GO) => {}
            (false, true) => {
                only_by_us.insert(String::from_iter(fields[0].chars().take(60)), line.clone());
            }
            (false, false) => {}
        }
    }
    assert!(go.wait().unwrap().success());
    println!(
        "TEST_SEED={seed}: of {count} chains, both accept {by_both}, and only Go {only_by_go}"
    );
    assert!(only_by_us.is_empty(), "\n{}", Vec::from_iter(only_by_us.into_values()).join("\n"));
    assert!(by_both > 3 * only_by_go, "we refuse far more than Go does");
}
