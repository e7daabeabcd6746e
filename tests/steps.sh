# shellcheck shell=bash
# How the demos run and show their steps. The script that sources this also sources environment.sh, and sets $log, the file for the details.
: "${log:?}"
# The process group of the step that is running.
job=''

# usage: step TITLE COMMAND...   Runs it with its output in the log, and shows how long it took.
step() {
    local started=$SECONDS code=0
    printf '%s ... ' "$1"
    # In a process group of its own, so that stop_step can stop all of it.
    set -m
    "${@:2}" >> "$log" 2>&1 < /dev/null &
    job=$!
    set +m
    wait "$job" || code=$?
    job=''
    [ "$code" = 0 ] || { printf 'failed. The end of %s:\n' "$log"; tail -n 20 "$log"; explain_memory_kills; exit "$code"; }
    echo "$((SECONDS - started)) s"
}

# Shows a command as a user would type it, and runs it.
show() {
    printf '\n$ %s\n' "$*"
    "$@"
}

# The exit code 4 says that the list may be out of date, as it is if the controller has just failed to read etcd during an election.
show_members() { show kubectl etcd members || [ "$?" = 4 ]; }

# usage: eventually COMMAND...   The limit only ends a hang.
eventually() {
    local limit=$((SECONDS + 900))
    until "$@" >> "$log" 2>&1; do
        [ "$SECONDS" -lt "$limit" ] || { echo "Timed out: $*"; return 1; }
        sleep 2
    done
}

stop_step() {
    [ -z "$job" ] || { kill -- "-$job" 2> /dev/null && wait "$job"; } || true
}
