#!/usr/bin/env bash
# Builds the package, installs it on a real control plane, pivots, and cuts the power of the leader's node and of all nodes. Removes the bed at the end, also after
# Ctrl-C; KEEP=1 leaves it. The output of the builds and of the bed goes to target/demo.log.
# usage: demo.sh [kubeadm]   With kubeadm, that creates the control plane, whose etcd is adopted and released.
set -euo pipefail
cd "$(dirname "$0")/.."
built=${CARGO_TARGET_DIR:?run this through make demo}/$(uname -m)-unknown-linux-gnu/demo
bed=$built/bed
log=target/demo.log
package=$PWD/target/demo
image=etcd-operator.test/etcd-operator:demo
mkdir -p target
: > "$log"
has_bed='' job=''

clean_up() {
    local code=$?
    trap - EXIT
    trap '' INT TERM
    [ -z "$job" ] || { kill -- "-$job" 2> /dev/null && wait "$job"; } || true
    if [ -n "$has_bed" ] && [ "${KEEP:-}" = 1 ]; then
        printf '\nThe bed stays up until you run "make bed-down". To use it:\n'
        echo "  export KUBECONFIG=$PWD/target/bed/admin.kubeconfig PATH=$package:$PWD/target/bed/bin:\$PATH"
    elif [ -n "$has_bed" ]; then
        "$bed" down >> "$log" 2>&1 || echo "The bed could not be removed: see $log, and run make bed-down" >&2
    fi
    [ "$code" != 0 ] || printf '\nDone in %d min %d s.\n' $((SECONDS / 60)) $((SECONDS % 60))
    exit "$code"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

# usage: step TITLE COMMAND...   Runs it with its output in the log, and shows how long it took.
step() {
    local started=$SECONDS code=0
    printf '%s ... ' "$1"
    # In a process group of its own, so that clean_up can stop all of it.
    set -m
    "${@:2}" >> "$log" 2>&1 < /dev/null &
    job=$!
    set +m
    wait "$job" || code=$?
    job=''
    [ "$code" = 0 ] || { printf 'failed. The end of %s:\n' "$log"; tail -n 20 "$log"; exit "$code"; }
    echo "$((SECONDS - started)) s"
}

# Shows a command as a user would type it, and runs it.
show() {
    printf '\n$ %s\n' "$*"
    "$@"
}

install_tools() {
    tests/packages.sh
    tests/claim-target.sh
    for tool in helm kubernetes; do tests/tools.sh "$tool"; done
}

build() {
    # Beside cargo, which cannot keep all cores busy from start to end.
    tests/tools.sh etcd &
    cargo build --locked --workspace --profile demo --bin etcd-operator --bin bed --bin workload
    wait $!
}

make_package() {
    rm -rf "$package"
    IMAGE=$image DIST_DIR=$package DIST_BINARY=$built/etcd-operator deploy/dist.sh
    tar -xzf "$package"/etcd-operator-*.tar.gz -C "$package"
}

start_bed() {
    "$bed" up --no-build "$@"
    "$bed" load-image "$package"/*.oci.tar
}

# A request that fails is shown and ends nothing: with BED_RELAY=off some do.
cut_leader() {
    local leader servers
    leader=$(kubectl etcd status -o json | jq -r '.members[] | select(.leader) | .node')
    servers=$(jq -r --arg leader "$leader" '[.nodes, .api.servers] | transpose | map(select(.[0].name != $leader)[1]) | join(",")' target/bed/bed.json)
    echo "Cutting the power of $leader, which leads etcd, under 50 requests/s to the other API servers ..."
    "$built/workload" --server "$servers" -- "$bed" power-cut "$leader" 2>> "$log" || [ $? = 1 ]
}

power_cut() {
    "$bed" power-cut --all
    "$bed" start --all --wait
    # The API answers before its caches are filled and a controller leads again.
    timeout 180 bash -c 'until kubectl etcd status; do sleep 1; done'
}

described() { jq -r "$1" target/bed/bed.json; }

install_and_pivot() {
    step "Starting ${BED_NODES:-3} nodes and a temporary control plane on one boot etcd" start_bed --api-server-etcd "${API_SERVER_ETCD:?}"
    show etcd-operator install --image "$image" --etcd-repository etcd.test/etcd \
        --ca-cert target/bed/pki/etcd-ca.crt --ca-key target/bed/pki/etcd-ca.key
    show etcd-operator pivot --boot-endpoint "$(described .boot.clientEndpoint)" --size "${SIZE:-3}" --etcd-version "$(described .etcdVersion)"
    echo
    step "Replacing the temporary control plane by one on each node" "$bed" handover
    [ "${SIZE:-3}" -lt 3 ] || cut_leader
    step "Cutting the power of all nodes, and waiting until etcd is healthy again" power_cut
    show kubectl etcd status
}

open_shop() {
    kubectl create namespace shop
    kubectl -n shop create secret generic password --from-literal=password=example
    kubectl -n shop create deployment web --image="$image" -- /etcd-operator guard
    kubectl -n shop expose deployment web --port=80 --type=NodePort
    timeout 120 bash -c 'until kubectl etcd backups | grep "to now"; do sleep 1; done'
}

undelete() {
    echo
    step "Creating the namespace shop" open_shop
    show kubectl etcd backups
    show kubectl -n shop get services
    show kubectl delete namespace shop
    show kubectl etcd undelete namespace/shop --yes
    show kubectl -n shop get services,deployments,secrets
}

adopt_and_release() {
    step "Running kubeadm init and join on ${BED_NODES:-3} nodes" start_bed --kubeadm
    # The nodes share this machine's disk, which may be almost full.
    show etcd-operator adopt --image "$image"
    echo
    [ "${BED_NODES:-3}" -lt 3 ] || cut_leader
    step "Cutting the power of all nodes, and waiting until etcd is healthy again" power_cut
    show kubectl etcd status
    undelete
    show etcd-operator release
}

[ ! -e target/bed/state.json ] || { echo "A bed is up already: run make bed-down first." >&2; exit 1; }
echo "The details are in $log."
step "Installing packages and Kubernetes (without micromamba, the first time: 7 min)" install_tools
step "Building the operator and etcd (the first time: 6 min on 2 cores)" build
step "Packaging" make_package
has_bed=1
export KUBECONFIG=$PWD/target/bed/admin.kubeconfig PATH=$package:$PWD/target/bed/bin:$PATH
if [ "${1:-}" = kubeadm ]; then adopt_and_release; else install_and_pivot; fi
