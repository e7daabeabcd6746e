#!/usr/bin/env bash
# Runs every test once for a commit, in the shards of shards.txt. docs/development.md describes the soak.
# usage: soak.sh run      runs what has not passed on this commit
#        soak.sh status   prints the results, and fails unless every test has passed
#        soak.sh verify   checks that every test is in exactly one shard
#        soak.sh shards   prints the shards' names as a JSON array, for the nightly workflow; builds nothing
#   SHARD=NAME      run: only this shard
#   FILTER=REGEX    run: the tests whose names match, even if they have passed
#   TEST_SEED=N     seed of the random tests (default: derived from the commit)
set -euo pipefail
verb=${1:-}
[[ $verb =~ ^(run|status|verify|shards)$ ]] || { echo "usage: soak.sh run|status|verify|shards" >&2; exit 2; }
cd "$(dirname "$0")/.."
mapfile -t shards < <(awk '/^[a-z]/ && $1 != "none" {print $1}' tests/shards.txt)
[ "$verb" != shards ] || exec jq -nc '$ARGS.positional' --args "${shards[@]}"
# shellcheck source=tests/runner.sh
. tests/runner.sh

longest_minutes=45

# Names what is tested: the commit, with a digest of any uncommitted changes and of the variables that change what a pass means.
revision() {
    local changes
    changes=$(
        git diff --no-ext-diff --binary HEAD
        git ls-files -z --others --exclude-standard | xargs -0 -r sha256sum -- 2>&1
        printf %s "$overrides"
        [ -z "${BED_OPERATOR_BIN:-}" ] || sha256sum "$BED_OPERATOR_BIN"
    )
    echo "$(git rev-parse HEAD)${changes:+-modified-$(sha256sum <<< "$changes" | cut -c -12)}"
}

# Prints a line for each test: SHARD BINARY NAME passed|flaky|failed|pending SECONDS. The results are nextest's status lines in the
# transcripts, so each is kept as soon as its test ends, however the run ends.
results() {
    find "$directory" -name '*.log' -print0 | sort -z | xargs -0 -r cat | awk -v tests="$scratch/tests" '
        # A test that was interrupted has no result.
        /^ *(PASS|LEAK|FAIL|FAIL \+ LEAK|TIMEOUT|ABORT|SIG[A-Z]+) \[ *[0-9.]+s\] / && $1 !~ /^SIG(INT|TERM|HUP)$/ {
            test = $(NF - 1) " " $NF
            if ($1 == "PASS" || $1 == "LEAK") result[test] = test in has_failed ? "flaky" : "passed"
            else result[test] = has_failed[test] = "failed"
            seconds[test] = substr($0, index($0, "[") + 1) + 0
        }
        END {
            while ((getline < tests) > 0) {
                test = $2 " " $3
                if ($1 != "none") print $0, (test in result ? result[test] : "pending"), seconds[test] + 0
            }
        }'
}

status() {
    printf '\nThe soak of %s\nTranscripts: %s\n\n' "$tested" "$directory"
    results | awk -v order="${shards[*]}" '
        $4 == "failed" {notes = notes "failed: " $3 " (" $1 ")\n"}
        $4 == "flaky" {notes = notes "passed after a failure: " $3 " (" $1 ")\n"; $4 = "passed"}
        {n[$1, $4]++; n["total", $4]++; seconds[$1] += $5; seconds["total"] += $5}
        END {
            printf "%-20s %7s %7s %8s %13s\n", "SHARD", "PASSED", "FAILED", "PENDING", "TEST MINUTES"
            rows = split(order " total", shard)
            for (i = 1; i <= rows; i++) {
                s = shard[i]
                printf "%-20s %7d %7d %8d %13.1f\n", s, n[s, "passed"], n[s, "failed"], n[s, "pending"], seconds[s] / 60
            }
            left = NR - n["total", "passed"]
            printf "\n%sThe soak is %s.\n", notes, left ? "not complete" : "complete"
            exit left > 0
        }'
}

# usage: skip REGEX WHAT_IS_MISSING   These tests stay pending.
skip() {
    awk -v tests="$1" -v missing="$2" '$3 ~ tests {print "skipped, needs " missing ": " $3}' "$scratch/todo"
    sed -i -E "/$1/d" "$scratch/todo"
}

# Writes the tests of this run to $scratch/todo, in the format of `results`.
choose() {
    results | awk -v shard="${SHARD:-}" 'shard == "" || $1 == shard' > "$scratch/candidates"
    if [ -n "${FILTER:-}" ]; then
        list 'all()' | sed 's/.*/ & /' > "$scratch/matches"
        grep -Ff "$scratch/matches" "$scratch/candidates" > "$scratch/todo" || die "FILTER=$FILTER selects no test of ${SHARD:-the soak}"
    else
        awk '$4 == "failed" || $4 == "pending"' "$scratch/candidates" > "$scratch/todo"
    fi
    command -v micromamba > /dev/null || skip 'kubernetes_1_3[03]|kubeadm::.*1_33' micromamba
    has_loop_device || skip 'loop_disks|power_cuts::' 'a loop device'
    [ -z "${FILTER:-}" ] || [ -s "$scratch/todo" ] || die "FILTER=$FILTER selects no test that this machine can run"
}

# Cargo builds again for each suite, and tests read scripts and manifests from the checkout. So after a change, or a build of another
# checkout in the same target directory, the results of the current shard may be those of other code.
discard_if_changed() {
    [ "$transcript" != /dev/null ] || return 0
    [ "$(revision)" != "$tested" ] || [ "$(cat "$CARGO_TARGET_DIR/.checkout")" != "$PWD" ] || return 0
    mv "$transcript" "$transcript.discarded"
    transcript=/dev/null
    echo "the checkout or its build changed during the soak, so this run of the shard does not count: run make soak again" >&2
    return 1
}

# usage: part SHARD KIND REGEX COMMAND [ARGUMENT...]   Runs the shard's remaining tests whose "BINARY NAME" match.
part() {
    local tests
    # One regular expression for each binary keeps the filter below the kernel's limit for an argument.
    tests=$(awk -v wanted="$3" '$0 ~ wanted {names[$1] = names[$1] "|" $2}
        END {for (binary in names) printf "(binary_id(=%s) & test(/^(%s)$/)) | ", binary, substr(names[binary], 2)}' "$scratch/shard")
    sed -i -E "/$3/d" "$scratch/shard"
    [ -z "$tests" ] || "$4" "$1: $2" "${tests}none()" "${@:5}"
}

run_shard() {
    local started=$SECONDS name
    awk -v shard="$1" '$1 == shard {print $2, $3}' "$scratch/todo" > "$scratch/shard"
    [ -s "$scratch/shard" ] || return 0
    transcript=$directory/$(date -u +%Y%m%dT%H%M%S.%3N)-$1.log
    echo "TEST_SEED=$TEST_SEED" > "$transcript"
    discard_if_changed
    for name in "${all_checks[@]}"; do
        if grep -qx "checks $name" "$scratch/shard"; then check "$name"; fi
    done
    sed -i '/^checks /d' "$scratch/shard"
    part "$1" bed '::e2e bed::(faults|lanes|power_cut)::' outside_lanes
    part "$1" scenarios '::e2e ' in_lanes
    part "$1" integration '::(integration|disasters) |real_etcd' on_loopback
    part "$1" simulated '::(model|simulation) ' suite --profile simulation
    part "$1" unit . suite
    discard_if_changed
    transcript=/dev/null
    [ $((SECONDS - started)) -le $((longest_minutes * 60)) ] || echo "the shard $1 took more than $longest_minutes min: split it in tests/shards.txt"
}

run() {
    # Each commit gets new cases, and a test that failed meets the same ones again.
    use_seed "${TEST_SEED:-$((16#${tested:0:8}))}"
    export TEST_TIER=soak WORLD_CASES=${WORLD_CASES:-1000} KEEPER_FREEZE_SECONDS=${KEEPER_FREEZE_SECONDS:-60}
    choose
    trap 'discard_if_changed || true; clean_up' EXIT
    for shard in "${shards[@]}"; do run_shard "$shard"; done
    status || true
    summarize soak "$(grep -vc '^[^ ]* checks ' "$scratch/tests")"
}

[ -z "${SHARD:-}" ] || printf '%s\n' "${shards[@]}" | grep -Fx -- "$SHARD" > /dev/null || die "SHARD=$SHARD: the shards are ${shards[*]}"
overrides=$(env | sed -nE '/^(KUBERNETES_VERSION|WORLD_CASES|KEEPER_FREEZE_SECONDS|RELAY_FAULTS|SEEDS)=./p' | sort)
tested=$(revision)
directory=$BED_CACHE/soak/$tested
tool nextest
build
FILTER='' list 'all()' > "$scratch/all"
printf 'checks %s\n' "${all_checks[@]}" >> "$scratch/all"
awk -v longest="$longest_minutes" -f tests/shards.awk tests/shards.txt "$scratch/all" > "$scratch/tests"

case $verb in
    verify) echo "$(grep -vc '^none ' "$scratch/tests") tests are in ${#shards[@]} shards" ;;
    status) mkdir -p "$directory" && status ;;
    run) mkdir -p "$directory" && run ;;
esac
