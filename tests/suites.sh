#!/usr/bin/env bash
# Runs a tier of the tests, counts what ran, and fails if a suite ran no test. docs/development.md describes the tiers.
# usage: suites.sh check|test|soak|bench|power-cuts
#   FILTER=REGEX    soak, bench, power-cuts: only the tests whose names match
#   TEST_SEED=N     seed of the samples (default: a new one, printed)
#   CUTS=N          power-cuts: their number (default: 100)
#   SOAK_LANES=N    beds that run side by side (default: one for each core, if each has 5 GiB of memory)
set -euo pipefail
tier=${1:?usage: suites.sh check|test|soak|bench|power-cuts}
cd "$(dirname "$0")/.."
export BED=${BED:?run this through make}
export TEST_TIER=$tier TEST_SEED=${TEST_SEED:-$(date +%s)}
export WORLD_SEED=${WORLD_SEED:-$TEST_SEED}
filter=${FILTER:-}
lanes=${SOAK_LANES:-$(awk -v most="$(nproc)" '/^MemTotal/ {n = int($2 / 5 / 2^20); print (n < 1 ? 1 : n < most ? n : most)}' /proc/meminfo)}
[[ $lanes =~ ^[1-9][0-9]?$ ]] || { echo "SOAK_LANES=$lanes: give a number of beds from 1 to 99" >&2; exit 1; }
if [ "$tier" != check ] && [ -e target/bed/state.json ]; then
    echo "a bed is up, and the scenarios would remove it: run make bed-down first" >&2
    exit 1
fi
echo "tier $tier, TEST_SEED=$TEST_SEED"

# The suites, as nextest filters.
# These unit tests start etcd, which `make check` does not have.
real_etcd='(kind(lib) | kind(bin)) & test(/real_etcd/)'
unit="(kind(lib) | kind(bin)) - ($real_etcd)"
pinned='binary(integration) & test(/^(golden|docs)::/)'
integration="(binary(integration) | ($real_etcd)) - ($pinned)"
# Each of these starts an API server of its own, or several clusters.
slow_integration='binary(integration) & (test(/^(inputs::(commands|objects)|install::(command|uninstall|upgrade)|witness::loopback)::/)
    | test(/^keeper::(etcd_versions|recovery::(fencing|power_loss|snapshot))::/))'
model_sample='binary(model) & test(/^(planner|kubeadm)::|^model::a_pivot_survives/)'
simulation="(binary(model) | binary(simulation)) - ($model_sample)"
benchmarks='binary(e2e) & test(/^bench::/)'
power_cuts='binary(e2e) & test(/^power_cuts::/)'
# These look at the whole machine, so they run outside of the lanes.
bed_itself='binary(e2e) & test(/^bed::(faults|lanes|power_cut)::/)'
scenarios="binary(e2e) - ($benchmarks) - ($power_cuts) - ($bed_itself)"
always='test(/^install::command::/)'
command -v micromamba > /dev/null || scenarios+=' - test(/kubernetes_1_33|^kubeadm::.*1_33/)'
# Without a prebuilt Kubernetes, kubeadm's scenarios are left to the soak.
! command -v micromamba > /dev/null || always+=' | test(/^kubeadm::.*one_node_is_checked/)'

log=$(mktemp -d)
WORLD_DISKS=$(mktemp -d -p /dev/shm)
export WORLD_DISKS
touch "$log/results"
runner=CARGO_TARGET_$(rustc --print host-tuple | tr a-z- A-Z_)_RUNNER
# A cgroup (v1, else v2) whose processes get a core only while nothing else wants it.
idle=/sys/fs/cgroup/cpu/etcd-operator-idle
[ -d "${idle%/*}" ] || idle=/sys/fs/cgroup/etcd-operator-idle
background='' has_beds=''

clean_up() {
    trap '' INT TERM
    # nextest passes the signal on to its tests.
    [ ! -e "$log/background.pid" ] || kill "$(cat "$log/background.pid")" 2> /dev/null || true
    wait
    if [ -n "$has_beds" ]; then
        "$BED" down || true
        rm -rf target/bed/frozen/scenario-*
    fi
    for _ in {1..50}; do [ ! -d "$idle" ] || rmdir "$idle" 2> /dev/null || sleep 0.1; done
    rm -rf "$log" "$WORLD_DISKS"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

# usage: tool NAME   Puts it on the PATH.
tool() {
    local directory
    directory=$(tests/tools.sh "$@")
    PATH=$directory:$PATH
}

# usage: record NAME tests|checks PASSED FAILED SECONDS
record() { printf '%s %s %s\t%-14s %4d passed  %d failed  %5d s\n' "$2" "$3" "$4" "$1" "$3" "$4" "$5" >> "$log/results"; }

# usage: check NAME COMMAND...   Something that passes or fails as a whole.
check() {
    [ -z "$filter" ] || return 0
    printf '\n== %s\n' "$1"
    local started=$SECONDS
    if "${@:2}"; then record "$1" checks 1 0 $((SECONDS - started)); else record "$1" checks 0 1 $((SECONDS - started)); fi
}

# Every call names the same packages and targets: others would change the dependencies' features, and rebuild them.
nextest=(--locked --workspace --cargo-quiet --color never)

# usage: names FILTERSET [ARGUMENT...]   The tests that it and FILTER select, one a line.
names() { cargo nextest list "${nextest[@]}" --message-format oneline -E "($1) & test(/${filter:-.}/)" "${@:2}" | cut -d ' ' -f 2; }

# Sorts the words of its input, one a line, in an order that depends only on the seed.
shuffle() {
    local word
    while read -r word; do echo "$(sha256sum <<< "$TEST_SEED $word") $word"; done | sort | awk '{print $NF}'
}

# usage: sample COUNT FILTERSET [ARGUMENT...]   A filterset of so many of its tests, drawn by the seed.
sample() { names "${@:2}" | shuffle | awk -v count="$1" 'NR <= count {printf "%stest(=%s)", (NR > 1 ? " | " : ""), $1}'; }

# usage: all_but_one WORD...   A regular expression for all of the words except one, which is drawn by the seed.
all_but_one() { printf '%s\n' "$@" | shuffle | tail -n +2 | paste -s -d '|'; }

# usage: suite NAME FILTERSET [ARGUMENT...]
suite() {
    if [ -n "$filter" ] && [ -z "$(names "$2")" ]; then return 0; fi
    printf '\n== %s\n' "$1"
    local started=$SECONDS code=0 ran passed
    (
        [ -z "${pid_file:-}" ] || echo "$BASHPID" > "$pid_file"
        exec cargo nextest run "${nextest[@]}" --no-tests fail -E "($2) & test(/${filter:-.}/)" "${@:3}"
    ) 2>&1 | tee "$log/$1" || code=$?
    rm -f "${pid_file:-}"
    read -r ran passed < <(sed -nE 's/^ *Summary \[.*\] ([0-9]+)(\/[0-9]+)? tests? run: ([0-9]+) passed.*/\1 \3/p' "$log/$1" | tail -n 1) || true
    local failed=$((${ran:-0} - ${passed:-0}))
    if [ "$failed" = 0 ] && { [ "$code" != 0 ] || [ "${passed:-0}" = 0 ]; }; then failed=1; fi
    record "$1" tests "${passed:-0}" "$failed" $((SECONDS - started))
}

shell_scripts() {
    # The scripts that are older than this check are exempt.
    git ls-files -z -- '*.sh' .ci/run ':!tests/bench' ':!tests/witness' ':!tests/e2e/boot-command.sh' ':!tests/fuzz.sh' ':!tests/bed/go' |
        xargs -0 shellcheck
}

quick_suites() {
    check fmt cargo fmt --all --check
    check clippy cargo clippy --locked -q --workspace --all-targets -- -D warnings
    suite unit "$unit" --status-level fail
    suite golden+docs "$pinned" --status-level fail
    suite model-sample "$model_sample" --profile simulation
}

# The simulation measures no time, so it runs beside the other suites on the CPU that they leave.
start_simulation() {
    (
        export "$runner=tests/idle.sh $idle"
        pid_file=$log/background.pid suite simulation "$1" --profile simulation
    ) > "$log/background" 2>&1 < /dev/null &
    background=$!
}

finish_simulation() {
    echo "waiting for the simulation ..."
    wait "$background"
    cat "$log/background"
}

# The integration tests of `make test`. Those that exist once for each version of etcd, or for each object store, run for one of them.
# Of the slow ones, about a third run.
integration_sample() {
    local versions stores
    versions="test(/etcd_3_($(all_but_one 5 6 7))_/)"
    stores="test(/^backup::buckets::($(all_but_one s3 azure google))::/)"
    echo "(($integration) - $versions - $stores - ($slow_integration)) | $(sample 12 "$slow_integration")"
}

# usage: integration_tests FILTERSET
integration_tests() {
    if [ -n "$filter" ] && [ -z "$(names "$1")" ]; then return 0; fi
    # Azure's emulator needs npm.
    command -v npm > /dev/null || tests/packages.sh nodejs npm
    tests/tools.sh etcd-3.5 > /dev/null
    tests/tools.sh etcd-3.7 > /dev/null
    tests/tools.sh etcd-debian > /dev/null
    tests/tools.sh age > /dev/null
    tests/packages.sh strace zstd
    suite integration "$1" --profile integration --status-level slow
}

# usage: on_beds NAME FILTERSET [ARGUMENT...]
on_beds() {
    local selected
    selected=$(names "$2")
    if [ -n "$filter" ] && [ -z "$selected" ]; then return 0; fi
    # A lane has no network, so what a scenario needs is installed before.
    needs() { ! grep -q "$1" <<< "$selected" || "${@:2}" > /dev/null; }
    needs preflight::what_cannot tests/tools.sh etcd-too-old
    needs rollout::version tests/tools.sh etcd-3.7
    needs rollout::from_release tests/tools.sh release
    needs kubeadm::from_release tests/tools.sh release 4129e36
    needs kubernetes_1_33 tests/tools.sh etcd-3.5
    for minor in 33 37; do needs "kubernetes_1_$minor" tests/tools.sh kubernetes "1.$minor"; done
    needs 'kubeadm::.*1_33' tests/tools.sh kubernetes 1.33
    needs 'kubeadm::.*1_33' tests/tools.sh kubernetes 1.34
    needs 'kubeadm::.*1_33' tests/tools.sh etcd-3.5
    needs kubeadm:: tests/tools.sh etcd-3.7
    needs inputs::metrics tests/tools.sh prometheus
    needs 'slow_members\|slow_disk' tests/packages.sh strace
    has_beds=1
    "$BED" prepare-lanes
    export "$runner=tests/lane.sh"
    suite "$1" "$2" --profile e2e "${@:3}"
    unset "$runner"
    "$BED" down
}

has_loop_device() {
    losetup --find > /dev/null 2>&1 && return
    echo "this machine has no loop device: the tests in which a power cut drops unsynced data are skipped"
    return 1
}

tool nextest
cargo build --locked --workspace --all-targets || { echo "the build failed" >&2; exit 1; }
if [ "$tier" != check ]; then
    tool helm
    ETCD_BIN=$(tests/tools.sh etcd)
    KUBE_BIN=$(tests/tools.sh kubernetes)
    S3_BIN=$(tests/tools.sh s3)
    export ETCD_BIN KUBE_BIN S3_BIN
fi

case $tier in
    check) quick_suites ;;
    test | soak)
        quick_suites
        tool deny
        tests/packages.sh shellcheck
        check deny cargo deny --locked --log-level error check bans licenses sources
        check shellcheck shell_scripts
        check go-vet go vet -C tests/conformance ./...
        check alerts tests/monitoring.sh
        if [ "$tier" = test ]; then
            start_simulation "test(/^(properties|negative_controls)::/) | $(sample 1 "($simulation) & test(/^model::/)") | $(sample 4 'binary(simulation) & test(/^operator::/)')"
            integration_tests "$(integration_sample)"
            on_beds scenarios "binary(e2e) & ($always | $(sample 1 'all()' --profile sample))" --test-threads "$lanes"
        else
            WORLD_CASES=${WORLD_CASES:-1000} start_simulation "$simulation"
            on_beds scenarios "$scenarios" --test-threads "$lanes"
            has_beds=1
            has_loop_device || bed_itself+=' - test(/loop_disks/)'
            suite bed "$bed_itself" --test-threads 1
            KEEPER_FREEZE_SECONDS=${KEEPER_FREEZE_SECONDS:-60} integration_tests "$integration"
        fi
        finish_simulation
        ;;
    bench) on_beds benchmarks "$benchmarks" --no-capture ;;
    power-cuts)
        if has_loop_device; then
            on_beds power-cuts "$power_cuts" --test-threads "$lanes" --success-output immediate
        else
            record power-cuts tests 0 0 0
        fi
        ;;
    *) echo "unknown tier $tier: use check, test, soak, bench or power-cuts" >&2; exit 2 ;;
esac

total=$(filter='' names "all()" | wc -l)
printf '\n'
cut -f 2 "$log/results"
awk -v total="$total" -v seconds="$SECONDS" -v tier="$tier" '
    {passed += $2; failed += $3}
    $1 == "tests" {ran += $2 + $3}
    END {
        if (!NR) print "FILTER selects no test"
        printf "%s took %d min %d s\n\n%d passed, %d failed, %d skipped\n", tier, seconds / 60, seconds % 60, passed, failed, total - ran
        exit failed > 0 || !NR
    }' "$log/results"
