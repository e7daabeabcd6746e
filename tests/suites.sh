#!/usr/bin/env bash
# Runs a tier of the tests, and fails if one of its suites ran no test. docs/development.md describes the tiers; the soak is in soak.sh.
# usage: suites.sh check|test|bench|power-cuts|small-disk|arm64
#   FILTER=REGEX    only the tests whose names match
#   TEST_SEED=N     seed of the random tests (default: 1, and a new one for power-cuts)
#   CUTS=N          power-cuts: their number (default: 100)
#   MINUTES=N       small-disk: how long it writes (default: 30)
set -euo pipefail
tier=${1:-}
[[ $tier =~ ^(check|test|bench|power-cuts|small-disk|arm64)$ ]] || { echo "usage: suites.sh check|test|bench|power-cuts|small-disk|arm64" >&2; exit 2; }
cd "$(dirname "$0")/.."
# shellcheck source=tests/runner.sh
. tests/runner.sh
export TEST_TIER=$tier

# The ignored tests that `make test` runs, as nextest filters. It leaves other versions of etcd, other object stores and the slowest tests to
# the soak.
variants='test(/_3_[57]_|a_streamed_list|the_etcd_of_debian|^backup::buckets::(azure|google)::/)'
slow='test(/^(inputs::(commands|objects)|install::(uninstall|upgrade)|witness::loopback|doctor::(members|space|joining)|history::bench)::/)
    | test(/^keeper::(corruption|etcd_versions|recovery::(fencing|power_loss))::|a_full_database|more_than_a_thousand|a_slow_link|inspect_picks/)
    | test(/^install::.*(helm_upgrades|an_existing_ca|waiting_reports|every_common_format)|^history::faults::old_segments/)
    | test(/^keeper::storage::a_real_database|^relay::clients::a_relay_takes_more/)'
integration="(binary(integration) | test(/real_etcd|^known_disasters/)) - ($variants) - ($slow)"
scenarios='binary(e2e) & test(/^journey::|^kubeadm::.*one_node_is_checked/)'
# The tests that read stored formats, relay or diagnose through the binary, which OPERATOR can replace.
of_the_binary='test(/^(backup::released|golden::output|history::(commands|page_sizes)|recover::inspect|salvage::commands)::/)
    | test(/^(relay::(local|streams|tls|writes)|doctor::(damage|discovery|identity|node|usage))::/)'

cargo_test() { cargo test --locked --workspace --tests --no-fail-fast --quiet -- "$@"; }

# The tests that are not ignored. They run as threads and without the tools, as they do for a contributor.
plain_tests() {
    local started=$SECONDS code=0 passed failed names=()
    if [ -n "${FILTER:-}" ]; then
        mapfile -t names < <(sed -n 's/: test$//p' "$scratch/all" | grep -E -- "$FILTER")
        [ "${#names[@]}" != 0 ] || return 0
    fi
    printf '\n== cargo test\n'
    cargo_test --exact "${names[@]}" 2>&1 | tee "$scratch/output" || code=$?
    read -r passed failed < <(awk '/^test result: / {passed += $4; failed += $6} END {print passed + 0, failed + 0}' "$scratch/output")
    # FILTER may select only ignored tests.
    [ -z "${FILTER:-}" ] || [ $((code + passed)) != 0 ] || return 0
    count 'cargo test' tests "$passed" "$failed" $((SECONDS - started)) "$code"
}

# usage: checks NAME...
checks() { [ -n "${FILTER:-}" ] || for name; do check "$name"; done; }

# usage: is_wanted FILTERSET   Whether FILTER leaves any of these tests.
is_wanted() { [ -z "${FILTER:-}" ] || [ -n "$(list "$1")" ]; }

if [ "$tier" = power-cuts ]; then use_seed "${TEST_SEED:-$(date +%s)}"; else use_seed "${TEST_SEED:-1}"; fi
if [ "$tier" != check ]; then
    require_no_bed
    tool nextest
fi
build
cargo_test --list > "$scratch/all"

case $tier in
    check)
        checks fmt clippy
        plain_tests
        ;;
    test)
        checks "${all_checks[@]}"
        plain_tests
        run_ignored=only
        if is_wanted "$integration"; then on_loopback integration "$integration"; fi
        if is_wanted "$scenarios"; then in_lanes scenarios "$scenarios"; fi
        ;;
    arm64) on_loopback arm64 "binary(integration) & ($of_the_binary) - ($variants)" ;;
    bench) in_lanes benchmarks 'binary(e2e) & test(/^bench::/)' --no-capture ;;
    small-disk) in_lanes small-disk 'binary(e2e) & test(/^history::small_disk::/)' --no-capture ;;
    power-cuts)
        if has_loop_device; then
            in_lanes power-cuts 'binary(e2e) & test(/^power_cuts::in_/)' --success-output immediate
        else
            echo "this machine has no loop device: the tests in which a power cut drops unsynced data are skipped"
            count power-cuts tests 0 0 0
        fi
        ;;
esac

[ -s "$scratch/counts" ] || die "FILTER=$FILTER selects no test of make $tier"
summarize "$tier" "$(grep -c ': test$' "$scratch/all")"
