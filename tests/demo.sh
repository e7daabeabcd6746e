#!/usr/bin/env bash
# Builds the package, installs it on a real control plane, pivots by bootkube's request, scales, heals and restores. Removes the bed at the
# end, also after Ctrl-C; KEEP=1 leaves it. The output of the builds and of the bed goes to target/demo.log.
# usage: demo.sh [kubeadm]   With kubeadm, that creates the control plane, whose etcd is adopted and released.
set -euo pipefail
cd "$(dirname "$0")/.."
built=${CARGO_TARGET_DIR:?run this through make demo}/$(uname -m)-unknown-linux-gnu/debug
bed=$built/bed
log=target/demo.log
package=$PWD/target/demo
image=etcd-operator.test/etcd-operator:demo
has_bed=''
# shellcheck source=tests/environment.sh
. tests/environment.sh
# shellcheck source=tests/steps.sh
. tests/steps.sh

keep_logs() {
    local kept=target/failed/demo node
    rm -rf "$kept"
    mkdir -p "$kept"
    for node in target/bed/nodes/*; do cp -r "$node/var/log" "$kept/${node##*/}" || true; done
    kubectl get etcd,etcdmembers,etcdbackups,pods,events -A -o yaml --request-timeout=5s > "$kept/objects.yaml" || true
    echo "The nodes' logs are in $kept."
} 2>> "$log"

clean_up() {
    local code=$?
    trap - EXIT
    trap '' INT TERM
    stop_step
    if [ -n "$has_bed" ] && [ "$code" != 0 ] && [ "$code" != 130 ]; then keep_logs; fi
    if [ -n "$has_bed" ] && [ "${KEEP:-}" = 1 ]; then
        printf '\nThe bed stays up until you run "make bed-down". To use it:\n'
        echo "  export KUBECONFIG=$PWD/target/bed/admin.kubeconfig PATH=$package:$PWD/target/bed/bin:\$PATH"
    elif [ -n "$has_bed" ]; then
        "$bed" down >> "$log" 2>&1 || echo "The bed could not be removed: see $log, and run make bed-down" >&2
    fi
    [ "$code" != 0 ] || printf '\nDone in %d min %d s.\n' $((SECONDS / 60)) $((SECONDS % 60))
    exit "$code"
}

# Returns if the bed can run here. Otherwise it runs the demo on kind instead, or says what each of the two lacks.
choose_platform() {
    local bed_lacks kind_lacks kind_needs=(kind)
    [ -n "${PREBUILT:-}" ] || kind_needs+=(rust)
    if bed_lacks=$(tests/machine.sh root rust go && tests/machine.sh scenarios); then return; fi
    printf 'The test bed cannot run here:\n  %s\n' "${bed_lacks//$'\n'/$'\n  '}" >&2
    if [ "${1:-}" = kubeadm ]; then
        echo "docs/kind.md shows an adoption on kind, which needs no root." >&2
    elif kind_lacks=$(tests/machine.sh "${kind_needs[@]}"); then
        echo "The demo uses kind instead." >&2
        exec tests/kind/demo.sh
    else
        printf 'Nor can kind, which needs no root:\n  %s\nThe demo needs one of the two.\n' "${kind_lacks//$'\n'/$'\n  '}" >&2
    fi
    exit 1
}

install_tools() { for tool in etcd helm kubernetes; do tests/tools.sh "$tool"; done; }

build() {
    tests/toolchain.sh
    # Beside cargo, which cannot keep all cores busy from start to end.
    install_tools &
    cargo build --locked --workspace --bin etcd-operator --bin bed --bin workload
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

described() { jq -r "$1" target/bed/bed.json; }
status() { kubectl -n kube-system get etcd/kube-etcd --request-timeout=10s -o json | jq -er ".status | $1"; }
leader() { status '.memberStates[] | select(.leader) | .node'; }

# usage: until_ready SIZE [CONDITION]   CONDITION is an expression of jq on the status.
until_ready() { eventually status ".size == $1 and any(.conditions[]; .type == \"Ready\" and .status == \"True\") and ${2:-true}"; }

# usage: under_load SPARED_NODE FUNCTION [ARGUMENT...]   Sends requests to the other API servers meanwhile, and prints how many failed.
under_load() {
    local servers
    servers=$(described "[.nodes, .api.servers] | transpose | map(select(.[0].name != \"$1\")[1] | values) | join(\",\")")
    # Without relays, some requests fail when a node does.
    "$built/workload" --server "$servers" --rate 30 --max-in-flight 4 --after 3 -- bash -euo pipefail -c "$(declare -f; declare -p bed log); ${*:2}" ||
        { [ $? = 1 ] && [ "${API_SERVER_ETCD:?}" != relay ]; }
}

cut_node() { "$bed" power-cut "$1" >> "$log" 2>&1; }

cut_leader() {
    local node
    node=$(leader)
    echo "Cutting the power of $node, which leads etcd, under requests to the other API servers ..."
    under_load "$node" cut_node "$node"
}

power_cut() {
    "$bed" power-cut --all
    "$bed" start --all --wait
    for server in $(described '.api.servers[]'); do eventually kubectl get --raw=/readyz --server "$server"; done
    # The API answers before its caches are filled and a controller leads again.
    eventually kubectl etcd status
}

pivot() {
    jq --slurpfile bed target/bed/bed.json '.spec.version = $bed[0].etcdVersion | .spec.selfHosted.bootMemberClientEndpoint = $bed[0].boot.clientEndpoint' \
        tests/fixtures/bootkube.json > target/demo/bootkube.json
    show kubectl create -f target/demo/bootkube.json
    show kubectl -n kube-system wait etcd/kube-etcd --for=condition=PivotComplete --timeout=15m
}

scale() {
    show kubectl -n kube-system scale etcd/kube-etcd --replicas="$1"
    until_ready "$1"
}

# usage: wipe NODE SIZE
wipe() {
    local id
    id=$(status ".memberStates[] | select(.node == \"$1\") | .id")
    printf '\nCutting the power of %s, which leads etcd, and wiping its disk. The operator replaces the member ...\n' "$1"
    { "$bed" wipe "$1" && "$bed" start "$1"; } >> "$log" 2>&1
    until_ready "$2" "all(.memberStates[]; .id != \"$id\")"
}

restore() {
    local revision
    show kubectl create configmap precious --from-literal=answer=42
    revision=$(kubectl get configmap precious -o 'jsonpath={.metadata.resourceVersion}')
    show kubectl delete configmap precious
    show kubectl etcd restore default --to "$revision" --may-lose-writes
    step "Waiting for the members" until_ready "$1" '.lineage == 2'
    show kubectl get configmap precious
}

journey() {
    local size=${SIZE:-3} node
    step "Starting ${BED_NODES:-3} nodes and a temporary control plane on one boot etcd" start_bed --api-server-etcd "${API_SERVER_ETCD:?}"
    show etcd-operator install --image "$image" --etcd-repository etcd.test/etcd \
        --ca-cert target/bed/pki/etcd-ca.crt --ca-key target/bed/pki/etcd-ca.key
    printf '\nA client now writes during the pivot, the scaling and the healing, and checks that each write is applied exactly once.\n'
    under_load - pivot
    # API servers without a relay list only the members that exist at the handover.
    [ "$API_SERVER_ETCD" = relay ] || scale "$size"
    echo
    step "Replacing the temporary control plane by one on each node" "$bed" handover
    under_load - scale "$size"
    show kubectl etcd members
    if [ "$size" -ge 3 ]; then
        node=$(leader)
        under_load "$node" wipe "$node" "$size"
        show kubectl etcd members
    fi
    restore "$size"
    echo
    step "Cutting the power of all nodes, and waiting until etcd is healthy again" power_cut
    # A bed that stays up keeps the size that was asked for.
    [ "${KEEP:-}" = 1 ] || under_load - scale 1
    show kubectl etcd status
}

open_shop() {
    kubectl create namespace shop
    kubectl -n shop create secret generic password --from-literal=password=example
    kubectl -n shop create deployment web --image="$image" -- /etcd-operator guard
    kubectl -n shop expose deployment web --port=80 --type=NodePort
    eventually bash -c 'kubectl etcd backups | grep "to now"'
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
    show etcd-operator adopt --image "$image"
    echo
    [ "${BED_NODES:-3}" -lt 3 ] || cut_leader
    step "Cutting the power of all nodes, and waiting until etcd is healthy again" power_cut
    show kubectl etcd status
    undelete
    show etcd-operator release
}

[ ! -e target/bed/state.json ] || { echo "A bed is up already: run make bed-down first." >&2; exit 1; }
choose_platform "$@"
: > "$log"
trap clean_up EXIT
trap 'exit 130' INT TERM
echo "The details are in $log."
step "Building the operator, and installing etcd and Kubernetes (the first time: 5 to 20 min on 2 cores)" build
step "Packaging" make_package
has_bed=1
export KUBECONFIG=$PWD/target/bed/admin.kubeconfig PATH=$package:$PWD/target/bed/bin:$PATH
if [ "${1:-}" = kubeadm ]; then adopt_and_release; else journey; fi
