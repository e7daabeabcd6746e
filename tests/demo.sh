#!/usr/bin/env bash
# Builds the package, and creates a cluster with the README's commands. Then it breaks that cluster, scales it in and out, and undoes a deletion.
# Removes the bed at the end, also after Ctrl-C; KEEP=1 leaves it. The output of the builds, the bed and kubeadm goes to target/demo.log.
# usage: demo.sh [kubeadm]   With kubeadm, the cluster has kubeadm's own etcd, which is adopted and released.
set -euo pipefail
cd "$(dirname "$0")/.."
built=${CARGO_TARGET_DIR:?run this through make demo}/$(uname -m)-unknown-linux-gnu/debug
bed=$built/bed
log=target/demo.log
package=$PWD/target/demo
image=localhost/etcd-operator:v$(sed -n '/^version = /{s/.*"\(.*\)"/\1/p;q}' Cargo.toml)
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
    PACKAGE_FORMATS='' IMAGE=$image DIST_DIR=$package DIST_BINARY=$built/etcd-operator deploy/dist.sh
    tar -xzf "$package"/etcd-operator-*.tar.gz -C "$package"
}

start_bed() {
    "$bed" up --no-build "$@"
    "$bed" load-image "$package"/*.oci.tar
    # The nodes see this directory as /usr/local/bin.
    cp --remove-destination "$package"/{etcd-operator,kubectl-etcd} target/bed/bin/
}

described() { jq -r "$1" target/bed/bed.json; }
status() { kubectl -n kube-system get etcd/kube-etcd --request-timeout=10s -o json | jq -er ".status | $1"; }
leader() { status '.memberStates[] | select(.leader) | .node'; }

# usage: until_ready SIZE [CONDITION]   CONDITION is an expression of jq on the status.
until_ready() { eventually status ".size == $1 and any(.conditions[]; .type == \"Ready\" and .status == \"True\") and ${2:-true}"; }

nodes() { described '.nodes[].name'; }
nodes_without() { nodes | grep -vx -- "$1"; }

# usage: under_load NODES FUNCTION [ARGUMENT...]   Sends requests to the API servers of these nodes meanwhile, and fails if a request fails.
under_load() {
    local servers
    servers=$(jq -r --arg nodes "$1" \
        '[.nodes, .api.servers] | transpose | map(select(.[0].name | IN($nodes | splits("\n")))[1]) | join(",")' target/bed/bed.json)
    "$built/workload" --server "$servers" --rate 30 --max-in-flight 4 --after 3 -- \
        bash -euo pipefail -c "$(declare -f; declare -p bed log image package); $(printf '%q ' "${@:2}")"
}

cut_node() { "$bed" power-cut "$1" >> "$log" 2>&1; }

cut_leader() {
    local node
    node=$(leader)
    echo "Cutting the power of $node, which leads etcd, under requests to the other API servers ..."
    under_load "$(nodes_without "$node")" cut_node "$node"
}

until_api_servers_are_ready() {
    local server
    for server in $(described '.api.servers[]'); do eventually kubectl get --raw=/readyz --server "$server"; done
}

power_cut() {
    "$bed" power-cut --all
    "$bed" start --all --wait
    until_api_servers_are_ready
    # The API answers before its caches are filled and a controller leads again.
    eventually kubectl etcd status
}

# usage: on NODE COMMAND [FLAG...]   Shows a command of the README, and runs it as root on a node. Only the bed needs the further flags.
on() {
    printf '\n%s# %s\n' "$1" "$2"
    "$bed" exec "$1" -- env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/run/blank bash -c "${*:2}" > "$package/output" 2>&1 ||
        { cat "$package/output"; return 1; }
    # kubeadm prints more than a screen.
    case $2 in
        kubeadm*) cat "$package/output" >> "$log" ;;
        *) cat "$package/output" ;;
    esac
}

# usage: printed PATTERN   The first line of the last command's output that matches, with its continuation lines.
printed() { sed -z 's/\\\n//g' "$package/output" | grep -m 1 -oE -- "$1.*" | tr -s ' \t' ' '; }

# usage: join_node NODE PREPARE_COMMAND JOIN_COMMAND SIZE   SIZE is the number of members after the join.
join_node() {
    on "$1" "$2"
    on "$1" "$3" --ignore-preflight-errors=SystemVerification,Swap,NumCPU,Mem \
        --apiserver-advertise-address "$(described ".nodes[] | select(.name == \"$1\") | .ip")"
    until_ready "$4"
}

# usage: create_cluster FIRST_NODE
create_cluster() {
    local endpoint prepare join node size=1
    endpoint=$(described '.api.loadBalancer | ltrimstr("https://")')
    # That file has the bed's mirror of images, and the settings of a kubelet that has no machine of its own.
    on "$1" "etcd-operator boot --control-plane-endpoint $endpoint" --config /etc/kubernetes/kubeadm.yaml --etcd-version "$(described .etcdVersion)"
    on "$1" "kubeadm init --config /etc/kubernetes/kubeadm-boot.yaml --upload-certs"
    join=$(printed 'kubeadm join .*--control-plane')
    "$bed" take-credentials "$1"
    printf '\nFrom here on a client writes, and checks that no request fails and that each write is applied exactly once.\n'
    under_load "$1" on "$1" "etcd-operator pivot --image $image"
    prepare=$(printed 'etcd-operator boot --join')
    for node in $(nodes_without "$1"); do
        size=$((size < 3 ? size + 1 : 3))
        under_load "$1" join_node "$node" "$prepare" "$join" "$size"
    done
    until_api_servers_are_ready
}

scale() {
    show kubectl -n kube-system scale etcd/kube-etcd --replicas="$1"
    until_ready "$1"
}

delete_precious() {
    eventually bash -c 'kubectl etcd backups | grep "to now"'
    show kubectl create configmap precious --from-literal=answer=42
    show kubectl delete configmap precious
}

# usage: lose NODE SIZE
lose() {
    printf '\nCutting the power of %s, the first node ...\n' "$1"
    cut_node "$1"
    eventually status "any(.memberStates[]; .node == \"$1\" and (.healthy | not))"
    show_members
    printf '\nStarting %s again ...\n' "$1"
    "$bed" start "$1" >> "$log" 2>&1
    until_ready "$2"
}

# usage: wipe NODE SIZE
wipe() {
    local id
    id=$(status ".memberStates[] | select(.node == \"$1\") | .id")
    printf "\nCutting the power of %s, and wiping etcd's disk. The operator replaces the member ...\n" "$1"
    { "$bed" wipe "$1" && "$bed" start "$1"; } >> "$log" 2>&1
    until_ready "$2" "all(.memberStates[]; .id != \"$id\")"
    show_members
}

# The warning of a slow disk is about this machine, and may never end.
has_no_warning() { kubectl etcd status -o json | jq -e 'all(.notices[]; .reason == "SlowDisk")'; }

journey() {
    local size=${SIZE:-3} first=${BOOT_NODE:-cp1} victim
    [ "${API_SERVER_ETCD:-relay}" = relay ] || echo "BED_RELAY=off has no effect here: etcd-operator boot always sets up the relay."
    step "Starting ${BED_NODES:-3} blank machines with kubeadm and the package" start_bed --kubeadm --blank
    create_cluster "$first"
    [ "$(status .size)" = "$size" ] || under_load "$(nodes)" scale "$size"
    show_members
    delete_precious
    if [ "$size" -ge 3 ]; then
        under_load "$(nodes_without "$first")" lose "$first" "$size"
        until_api_servers_are_ready
        victim=$(status "first(.memberStates[].node | select(. != \"$first\"))")
        under_load "$(nodes_without "$victim")" wipe "$victim" "$size"
    fi
    echo
    step "Cutting the power of all nodes, and waiting until etcd is healthy again" power_cut
    under_load "$(nodes)" scale 1
    show kubectl etcd undelete configmap/precious --yes
    show kubectl get configmap precious
    under_load "$(nodes)" scale "$size"
    eventually has_no_warning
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
