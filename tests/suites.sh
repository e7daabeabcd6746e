#!/usr/bin/env bash
# Runs the test suites one after the other, counts what each ran, and fails if one ran nothing.
# usage: suites.sh test|soak
#   TEST_SEED=N               seed of what is sampled (default: a new one, printed)
#   SOAK_FIRST="moved filled"   scenarios that a soak plays first, with no other bed beside them
#   SOAK_LANES=N              beds that a soak runs side by side (default: one per core, if there are 5 GiB of memory for each)
#   SOAK_AFTER="COMMIT …"     after mending what soaks of these commits (newest first) found: only what had not passed there, unit tests, and SOAK_FIRST. The summary says so.
# A soak that was ended goes on where it was: what passed before with the very same sources, as far as its outcome depends on them, is not run
# again, and says when it ran; with nothing changed beside what is committed. SOAK_ANEW=1 runs all of it.
# The simulated World runs beside other suites and takes what CPU they leave: in a soak beside all, in `make test` not beside the scenarios.
set -euo pipefail
tier=${1:?usage: suites.sh test|soak}
cd "$(dirname "$0")/.."
export TEST_TIER=$tier
export TEST_SEED=${TEST_SEED:-$(date +%s)}
bed=${BED:?run this by make test or make soak}
[ ! -e target/bed/state.json ] || { echo "a bed is up, which the scenarios would take away: make bed-down first" >&2; exit 1; }
SOAK_LANES=${SOAK_LANES:-$(awk -v most="$(nproc)" '/^MemTotal/ {n = int($2 / 5 / 2^20); print (n < 1 ? 1 : n < most ? n : most)}' /proc/meminfo)}
[[ $SOAK_LANES =~ ^[1-9][0-9]?$ ]] || { echo "SOAK_LANES=$SOAK_LANES: give a number of beds from 1 to 99" >&2; exit 1; }
echo "tier $tier, TEST_SEED=$TEST_SEED"
ETCD_BIN=$(tests/bed/go/build.sh etcd)
KUBE_BIN=$(tests/bed/go/build.sh kubernetes)
S3_BIN=$(tests/bed/go/build.sh s3)
export ETCD_BIN KUBE_BIN S3_BIN
# For the emulator of Azure's store.
command -v npm > /dev/null || tests/packages.sh nodejs npm
# Slow disks, of scenarios that only a soak plays.
[ "$tier" != soak ] || tests/packages.sh strace
# Groups of tales of the World that `make test` plays, by the seed; `make soak` plays all.
TALES=20
# No test waits for it while others run beside it.
export KEEPER_FREEZE_SECONDS=${KEEPER_FREEZE_SECONDS:-60}
if [ "$tier" = soak ]; then export WORLD_CASES=${WORLD_CASES:-3000}; fi
export WORLD_SEED=${WORLD_SEED:-$TEST_SEED}

log=$(mktemp -d)
beside= lanes=() has_lanes=
# A cgroup (v1, else v2) whose processes get a core only while nobody else wants it.
idle=/sys/fs/cgroup/cpu/etcd-operator-idle
[ -d "${idle%/*}" ] || idle=/sys/fs/cgroup/etcd-operator-idle
clean_up() {
    kill $beside "${lanes[@]}" 2>/dev/null || true
    # What runs at the lowest priority has a session of its own.
    [ ! -e "$log/lowest" ] || kill -- "-$(cat "$log/lowest")" 2>/dev/null || true
    # Left by a scenario that was ended from outside.
    if [ -n "$has_lanes" ] || [ -e target/bed/state.json ]; then "$bed" down || true; fi
    for _ in {1..50}; do [ ! -d "$idle" ] || rmdir "$idle" 2>/dev/null || sleep 0.1; done
    rm -rf "$log"
}
trap clean_up EXIT
trap 'exit 130' INT TERM
# What passed and failed before: name and sources, passed, failed, seconds, when.
ledger= earlier=
if [ "$tier" = soak ] && [ -z "$(git status --porcelain 2>&1)" ]; then
    mkdir -p "$BED_CACHE/soaks"
    ledger=$BED_CACHE/soaks/ledger
    [ -z "${SOAK_ANEW:-}" ] || rm -f "$ledger"
    touch "$ledger"
    commit=$(git rev-parse HEAD)
    for one in ${SOAK_AFTER:-}; do
        earlier+=" $(git rev-parse -q --verify --short "$one^{commit}")" || { echo "SOAK_AFTER: $one is no commit" >&2; exit 1; }
    done
    echo "commit $commit; what passed before on the same sources is not run again (SOAK_ANEW=1: all)"
fi

# name of a suite: the same with a hash of the committed sources that its outcome may depend on.
sourced() {
    local sources=(.) build=(Cargo.toml Cargo.lock rust-toolchain.toml src)
    local all=("${build[@]}" crds deploy tests/bed tests/crash tests/witness tests/fixtures)
    # What only src's own tests are made of is in no image, and the World has nothing of it.
    local but='^src/.*(_tests[.]rs$|/tests[.]rs$|/tests/|/tables/)'
    if [ -e "tests/scenarios/tests/$1.rs" ]; then
        sources=("${all[@]}" tests/scenarios/src "tests/scenarios/tests/$1.rs" tests/scenarios/*.sh tests/scenarios/Cargo.toml)
        sources+=(docs/runbooks.md)
        ! grep -qE '\b(run_)?by_hand\b' "tests/scenarios/tests/$1.rs" || sources+=(tests/bench/by-hand.sh)
    elif [ "$1" = world ]; then
        sources=("${build[@]}" tests/world)
    elif [ "$1" = model ]; then
        # Without the shipped code's stage, which only the tales play on.
        sources=("${build[@]}" tests/world/{Cargo.toml,src/*.rs,tests/model.rs})
    elif grep -qE "^ *(fn )?$1(\(\)|:)" tests/world/tests/shipped.rs; then
        sources=("${build[@]}" tests/world/{Cargo.toml,src,tests/shipped.rs})
    elif [[ " keeper backup agent api witness bed " = *" $1 "* ]]; then
        sources=("${all[@]}" tests/*.rs tests/api docs/compatibility.md) but=
    else
        but=
    fi
    printf '%s@%.12s' "$1" "$(git ls-tree -r "$commit" -- "${sources[@]}" | awk -F'\t' -v but="$but" 'but == "" || $2 !~ but' | sha256sum)"
}

# name, passed, failed, seconds: one more line of the summary.
note() {
    local before= known
    if [ -n "$ledger" ]; then
        known=$(sourced "$1")
        # Nobody knows which sources were run where they changed meanwhile.
        [ "$(git rev-parse HEAD)$(git status --porcelain 2>&1)" != "$commit" ] || printf '%s\t%d\t%d\t%d\t%s\n' "$known" "${@:2}" "$(date -u +%FT%RZ)" >>"$ledger"
        before=$(awk -F'\t' -v name="$known" '$1 == name && $3 > 0 {n++} END {if (n) print "  failed " n " times on these sources"}' "$ledger")
    fi
    printf '%s\t%s\t%-24s %4d passed  %d failed  %4d s%s\n' "$2" "$3" "$@" "$before" >>"$log/results"
}

# name [where]: whether it passed before; its line of the summary then says when.
passed_before() {
    [ -n "$ledger" ] || return 1
    local known; known=$(sourced "$1")
    local line; line=$(awk -F'\t' -v name="$known" '$1 == name && $3 == 0 {last = $0} END {print last}' "$ledger")
    if [ -z "$line" ]; then
        [ -z "${2:-}" ] && [[ " unit docs ${SOAK_FIRST:-} " != *" $1 "* ]] || return 1
        local one
        for one in $earlier; do
            # Never in place of a failure on the sources named before: the newest commit comes first.
            ! grep -q "^$known" "$ledger" || return 1
            ! commit=$one passed_before "$1" " on $one" || return 0
            known=$(commit=$one sourced "$1")
        done
        return 1
    fi
    local passed bad seconds when; IFS=$'\t' read -r _ passed bad seconds when <<<"$line"
    local before; before=$(awk -F'\t' -v name="$known" '$1 == name && $3 > 0 {n++} END {if (n) print ", failed " n " times before"}' "$ledger")
    printf '%s\t0\t%-24s %4d passed  0 failed  %4d s  at %s%s\n' "$passed" "$1" "$passed" "$seconds" "$when${2:-}" "$before" >>"$log/results"
}

# cargo test…: its tests get what CPU the others leave. Not so cargo itself, for whose locks others wait.
lowest() {
    local code=0
    env "CARGO_TARGET_$(rustc --print host-tuple | tr a-z- A-Z_)_RUNNER=tests/idle.sh $idle" \
        setsid --wait bash -c 'echo $$ >"$0"; exec "$@"' "$log/lowest" "$@" || code=$?
    rm -f "$log/lowest"
    return $code
}

# name, command…: a suite of cargo tests.
suite() {
    local name=$1; shift
    ! passed_before "$name" || return 0
    printf '\n== %s: %s\n' "$name" "$*"
    local started=$SECONDS code=0
    "$@" 2>&1 | tee "$log/$name" || code=$?
    local ran
    ran=$(sed -nE 's/^test result: .* ([0-9]+) passed; ([0-9]+) failed.*/\1 \2/p' "$log/$name" | awk '{p+=$1; f+=$2} END {print p+0, f+0}')
    # A scenario that is not in the sample returns at once and did not run.
    local left_out; left_out=$(grep -c ': not in this sample' "$log/$name" || true)
    local passed=$((${ran% *} - left_out)) bad=${ran#* }
    if [ "$code" != 0 ] && [ "$bad" = 0 ]; then bad=1; fi
    if [ "$passed" = 0 ] && [ "$bad" = 0 ]; then echo "suite $name ran no test" >&2; bad=1; fi
    note "$name" "$passed" "$bad" $((SECONDS - started))
}

# name, command…: a check that either passes or doesn't.
check() {
    local name=$1; shift
    printf '\n== %s: %s\n' "$name" "$*"
    local started=$SECONDS
    if "$@"; then note "$name" 1 0 $((SECONDS - started)); else note "$name" 0 1 $((SECONDS - started)); fi
}

crds_are_current() {
    local out; out=$(mktemp -d)
    "$CARGO_TARGET_DIR/debug/etcd-operator" crds --out "$out" && diff -ru --exclude=kustomization.yaml crds "$out"
    local code=$?; rm -rf "$out"; return $code
}

# All suites run what this builds: with other packages chosen, cargo would build the dependencies anew with other features.
# Where it fails every suite would, each in its own words.
cargo build --locked --workspace --all-targets || { echo "the build failed" >&2; exit 1; }
all=(cargo test --locked -q --workspace)
# folder: the tests of a package, whose names no other package has.
of() { for file in "$1"/tests/*.rs; do printf -- '--test\n%s\n' "$(basename "$file" .rs)"; done; }

check fmt cargo fmt --all --check
check clippy cargo clippy --locked -q --workspace --all-targets -- -D warnings
check crds crds_are_current
check alerts tests/monitoring.sh
suite unit "${all[@]}" --lib --bins
suite docs "${all[@]}" --test docs
# Ten times as fast as a debug build. The soak's profile is faster still, but takes longer to build than a sample runs.
profile=$([ "$tier" = soak ] && echo soak || echo bed)
optimised=("${all[@]}" --profile "$profile")
parts=(--test properties --test red_cases --test scenarios)

# number, name…: plays those of these scenarios that no other lane has taken, each a suite: where they are ended there is less to run again.
lane() {
    local name
    for name in "${@:2}"; do
        mkdir "$log/$name.taken" 2>/dev/null || continue
        suite "$name" "$bed" lane "$1" -- "${optimised[@]}" --test "$name" -- --test-threads=1 --nocapture
    done
}

# count, name…: plays these scenarios, on so many beds at a time.
side_by_side() {
    local number pid
    for ((number = 1; number <= $1; number++)); do
        lane "$number" "${@:2}" > >(sed -u "s/^/lane $number: /") 2>&1 </dev/null &
        lanes+=($!)
    done
    for pid in "${lanes[@]}"; do wait "$pid"; done
    lanes=()
}

tales=("${optimised[@]}" --test shipped --)
# Fails if there are none: without a name all would be played, or nothing.
names_of_tales() { "${tales[@]}" --list --format terse | sed -n 's/: test$//p' | grep .; }

# Beside other suites, which leave it CPU. No time is measured in it.
play_beside() {
    local tale names
    if [ "$tier" = test ]; then
        suite world lowest "${optimised[@]}" "${parts[@]}" --test model
        names=$(names_of_tales | shuf -n "$TALES" --random-source=<(yes "$TEST_SEED"))
        suite tales lowest "${tales[@]}" --exact $names
        return
    fi
    suite model lowest env WORLD_ALL=1 "${optimised[@]}" --test model -- --nocapture
    # Group by group, for the same reason as the scenarios.
    names=$(names_of_tales)
    for tale in $names; do suite "$tale" lowest env WORLD_ALL=1 "${tales[@]}" --exact "$tale" --nocapture; done
    suite world lowest "${optimised[@]}" "${parts[@]}"
}

# target…: built with the World's tests, before anything runs that the build would slow down.
begin_beside() {
    cargo build --locked --workspace --profile "$profile" $(of tests/world) "$@"
    play_beside > >(sed -u 's/^/beside: /') 2>&1 </dev/null &
    beside=$!
}

if [ "$tier" = soak ]; then
    begin_beside --bin bed $(of tests/scenarios)
    has_lanes=1
    "$bed" prepare-lanes
    # First, so that the lanes end at about the same time.
    longest=(dies_in_its_calls cut_while_restored rolled_out restored at_each_phase scaled_and_healed)
    names=$(basename -s .rs "${longest[@]}" tests/scenarios/tests/*.rs)
    # With no other bed beside them: pivots that must lose nothing, also while the leadership moves, and what is measured.
    alone=$(printf '%s\n' old_api_server upgraded pivot_elsewhere pivot_to_three beside_by_hand many)
    # Where no write may fail a bed needs two cores: with one its API server falls behind the witness at times.
    strict=$(grep -lE 'assert_(clean|unharmed)' tests/scenarios/tests/*.rs | xargs basename -s .rs)
    side_by_side 1 ${SOAK_FIRST:-}
    side_by_side "$SOAK_LANES" $(grep -vxF -e "$alone" -e "$strict" <<<"$names")
    side_by_side $((SOAK_LANES / 2)) $(grep -vxF -e "$alone" <<<"$names")
    side_by_side 1 $names
    "$bed" down
    suite bed "${all[@]}" --no-fail-fast --features etcd-operator-bed/machine $(of tests/bed) -- --test-threads=1 --nocapture
else
    suite scenarios "${all[@]}" --no-fail-fast $(of tests/scenarios) -- --test-threads=1 --nocapture
    begin_beside
fi
# They wait for much of their time.
suite keeper "${all[@]}" --test keeper -- --test-threads=8
suite backup "${all[@]}" $(of src/backup)
suite agent "${all[@]}" $(of src/agent) -- --test-threads=2
suite api "${all[@]}" --test api --test inspect --test renewed
suite witness "${all[@]}" $(of tests/witness)
if [ -n "$beside" ]; then
    wait "$beside"
    beside=
fi

printf '\n'
cut -f3- "$log/results"
awk -F'\t' '{passed += $1; failed += $2} /Z on / {old += $1} END {
    printf "\n%d passed%s, %d failed\n", passed, (old ? " (" old " of them on earlier commits, not on these sources)" : ""), failed
    exit failed > 0
}' "$log/results"
