#!/usr/bin/env bash
# Runs every test once for a commit, in the shards of shards.txt. docs/development.md describes the soak.
# usage: soak.sh run      runs what has not run on this commit
#        soak.sh status   prints the results, and fails unless every test has passed
#        soak.sh shards   prints the shards' names as a JSON array, for the nightly workflow; builds nothing
#   CORE=1          only the core soak, which a release needs
#   SHARD=NAME      run: only this shard
#   FILTER=REGEX    run: the tests whose names match, even if they have run; that undoes no failure
#   TEST_SEED=N     seed of the random tests (default: derived from the commit)
set -euo pipefail
verb=${1:-}
[[ $verb =~ ^(run|status|shards)$ ]] || { echo "usage: soak.sh run|status|shards" >&2; exit 2; }
cd "$(dirname "$0")/.."
mapfile -t shards < <(awk '/^[a-z]/ {print $1}' tests/shards.txt)
[ "$verb" != shards ] || exec jq -nc '$ARGS.positional' --args "${shards[@]}"
# shellcheck source=tests/runner.sh
. tests/runner.sh

longest_core_minutes=120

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
                print $1, $2, $3, (test in result ? result[test] : "pending"), seconds[test] + 0
            }
        }'
}

status() {
    printf '\nThe %s of %s\nTranscripts: %s\n\n' "$title" "$tested" "$directory"
    results | awk -v title="$title" -v order="${shards[*]}" '
        $4 == "failed" {notes = notes "failed: " $3 " (" $1 ")\n"}
        $4 == "flaky" {notes = notes "passed after a failure: " $3 " (" $1 ")\n"; $4 = "failed"}
        {n[$1, $4]++; n["total", $4]++; seconds[$1] += $5; seconds["total"] += $5}
        END {
            printf "%-20s %7s %7s %8s %13s\n", "SHARD", "PASSED", "FAILED", "PENDING", "TEST MINUTES"
            rows = split(order " total", shard)
            for (i = 1; i <= rows; i++) {
                s = shard[i]
                if (s in seconds) printf "%-20s %7d %7d %8d %13.1f\n", s, n[s, "passed"], n[s, "failed"], n[s, "pending"], seconds[s] / 60
            }
            left = NR - n["total", "passed"]
            printf "\n%sThe %s is %s.\n", notes, title, left ? "not complete" : "complete"
            exit left > 0
        }'
}

# Writes the tests of this run to $scratch/todo, in the format of `results`.
choose() {
    results | awk -v shard="${SHARD:-}" 'shard == "" || $1 == shard' > "$scratch/candidates"
    if [ -n "${FILTER:-}" ]; then
        awk 'FILENAME == ARGV[1] {matches[$0]; next} $3 in matches' "$scratch/matches" "$scratch/candidates" > "$scratch/todo"
        [ -s "$scratch/todo" ] || die "FILTER=$FILTER selects no test of ${SHARD:-the $title}"
    else
        awk '$4 == "pending"' "$scratch/candidates" > "$scratch/todo"
    fi
}

# Cargo builds again for each suite, and tests read scripts and manifests from the checkout. So after a change, or a build of another
# checkout in the same target directory, the results of the current shard may be those of other code.
discard_if_changed() {
    [ "$transcript" != /dev/null ] || return 0
    [ "$(revision)" != "$tested" ] || [ "$(cat "$CARGO_TARGET_DIR/.checkout")" != "$builder" ] || return 0
    mv "$transcript" "$transcript.discarded"
    transcript=/dev/null
    echo "the checkout or its build changed during the soak, so this run of the shard does not count: run make soak again" >&2
    return 1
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
    awk 'NR == FNR {is_wanted[$1, $2]; next} ($1, $2) in is_wanted' "$scratch/shard" "$scratch/catalog" > "$scratch/selection"
    skip_impossible "$scratch/selection"
    run_part 'scheduling == "no lane"' outside_lanes "$1: bed"
    run_part 'needs ~ /a test bed/' in_lanes "$1: scenarios"
    run_part 'needs != ""' on_loopback "$1: integration"
    run_part 'binary ~ /::(model|simulation)$/' suite "$1: simulated" --profile simulation
    # The default profile would stop the longest of these tests after 40 min.
    run_part 'binary ~ /::year$/' suite "$1: year" --profile exhaustive
    run_part 1 suite "$1: unit"
    discard_if_changed
    transcript=/dev/null
    [ $((SECONDS - started)) -le $((longest_shard_minutes * 60)) ] || echo "the shard $1 took more than $longest_shard_minutes min: split it in tests/shards.txt"
}

run() {
    # Each commit gets new cases, and a test that failed meets the same ones again.
    use_seed "${TEST_SEED:-$((16#${tested:0:8}))}"
    export TEST_TIER=soak WORLD_CASES=${WORLD_CASES:-1000} KEEPER_FREEZE_SECONDS=${KEEPER_FREEZE_SECONDS:-60}
    choose
    trap 'discard_if_changed || true; clean_up' EXIT
    for shard in "${shards[@]}"; do run_shard "$shard"; done
    status || true
    [ "${CORE:-}" != 1 ] || [ "$SECONDS" -le $((longest_core_minutes * 60)) ] || echo "the core soak took more than $longest_core_minutes min: move a scenario to the soak"
    summarize "$title" "$(wc -l < "$scratch/catalog")"
    [ -n "${FILTER:-}" ] || ! results | awk -v shard="${SHARD:-}" '(shard == "" || $1 == shard) && $4 ~ /failed|flaky/' | grep . > /dev/null ||
        die "A test has failed in an earlier run on this commit, and is not retried."
    [ "${CORE:-}" != 1 ] || [ ! -s "$scratch/obstacles" ] || die "A release needs all of the core soak: run it on a machine that has what is missing."
}

[ -z "${SHARD:-}" ] || printf '%s\n' "${shards[@]}" | grep -Fx -- "$SHARD" > /dev/null || die "SHARD=$SHARD: the shards are ${shards[*]}"
overrides=$(env | sed -nE '/^(KUBERNETES_VERSION|WORLD_CASES|KEEPER_FREEZE_SECONDS|RELAY_FAULTS|SEEDS)=./p' | sort)
git rev-parse HEAD > /dev/null || die "the soak keeps its results by commit, so it needs a Git clone"
tested=$(revision)
builder=$(cat "$CARGO_TARGET_DIR/.checkout")
title=soak
[ "${CORE:-}" != 1 ] || title='core soak'
directory=$BED_CACHE/soak/$tested
build
write_catalog
assign_shards | awk 'ENVIRON["CORE"] != 1 || $4 == "core"' > "$scratch/tests"

case $verb in
    status) mkdir -p "$directory" && status ;;
    run) mkdir -p "$directory" && run ;;
esac
