#!/usr/bin/env bash
# Creates a kind cluster, pivots, scales to three members and kills the leader's container (`make demo-kind`, docs/kind.md). It fails if a
# request does. The cluster is deleted at the end, also after Ctrl-C or a failure.
#   KEEP=1             keeps the cluster
#   NODE_IMAGE=IMAGE   replaces kind's default node image
set -euo pipefail
cd "$(dirname "$0")/../.."
cluster=etcd-operator-demo
control_plane=$cluster-control-plane
workers=("$cluster-worker" "$cluster-worker2")
nodes=("$control_plane" "${workers[@]}")
image=localhost/etcd-operator:demo-kind
work=target/demo-kind
log=target/demo-kind.log
has_cluster=''
# shellcheck source=tests/steps.sh
. tests/steps.sh
# shellcheck source=tests/kind/build.sh
. tests/kind/build.sh

# With these, neither kind nor kubectl touches the user's kubeconfig or ~/.kube.
export KUBECONFIG=$PWD/$work/kubeconfig
export KUBECACHEDIR=$PWD/$work/cache
export KIND_EXPERIMENTAL_PROVIDER=docker
export PATH=$PWD/$work/bin:$PATH

check_kind_version() {
    [ -z "${NODE_IMAGE:-}" ] || return 0
    if [[ $(kind version) =~ ^kind\ v0\.([0-9]+) ]] && [ "${BASH_REMATCH[1]}" -lt 30 ]; then
        die "The node image of ${BASH_REMATCH[0]} has an etcd that is too old for a pivot: install kind 0.30 or later."
    fi
}

count_containers() { docker ps --all --quiet --filter "label=io.x-k8s.kind.cluster=$cluster" | wc -l; }

require_no_cluster() {
    [ "$(count_containers)" = 0 ] || die "The cluster $cluster exists already. To delete it: kind delete cluster --name $cluster"
}

# Docker finishes creating a container whose client was stopped, and lists it only then. An earlier deletion would miss it.
no_container_is_being_created() {
    ! grep -q 'Preparing nodes' "$log" || ! kill -0 "$job" || [ "$(count_containers)" = "${#nodes[@]}" ]
}

keep_logs() {
    local kept=target/failed/demo-kind
    rm -rf "$kept"
    mkdir -p "$kept"
    timeout 120 kind export logs --name "$cluster" "$kept" >&2 || true
    kubectl get etcd,etcdmembers,etcdbackups,pods,events -A -o yaml --request-timeout=5s > "$kept/objects.yaml" || true
    echo "The nodes' logs are in $kept."
} 2>> "$log"

delete_cluster() {
    if ! kind delete cluster --name "$cluster" >> "$log" 2>&1; then
        echo "The cluster could not be deleted: see $log, and run kind delete cluster --name $cluster" >&2
        return 1
    fi
    rm -rf "$work"
    printf '\nThe cluster is deleted.\n'
}

explain_kept_cluster() {
    printf '\nThe cluster stays until you run "kind delete cluster --name %s". To use it:\n' "$cluster"
    printf "  export KUBECONFIG=%q PATH=%q:\$PATH\n" "$KUBECONFIG" "$PWD/$work/bin"
}

clean_up() {
    local code=$?
    trap - EXIT
    # Nothing may end this early, not even a terminal or a pipe that was closed.
    trap '' INT TERM HUP PIPE
    set +e
    eventually no_container_is_being_created
    stop_step
    if [ -n "$has_cluster" ]; then
        if [ "$code" != 0 ] && [ "$code" != 130 ]; then keep_logs; fi
        if [ "${KEEP:-}" = 1 ]; then explain_kept_cluster; else delete_cluster || code=1; fi
    fi
    docker image rm "$image" >> "$log" 2>&1
    [ "$code" != 0 ] || printf '\nDone in %d min %d s. No request failed.\n' $((SECONDS / 60)) $((SECONDS % 60))
    exit "$code"
}

create_cluster() {
    # --retain leaves the nodes of a failed attempt to keep_logs.
    kind create cluster --name "$cluster" --config tests/kind/cluster.yaml --retain ${NODE_IMAGE:+--image "$NODE_IMAGE"}
    docker cp --follow-link "$control_plane:/usr/bin/kubectl" "$work/bin/"
    kubectl wait nodes --all --for=condition=Ready --timeout=15m
}

running_etcd_version() {
    docker exec "$control_plane" curl --silent --show-error --fail --noproxy '*' http://127.0.0.1:2381/metrics |
        sed -n 's/^etcd_server_version{server_version="\(.*\)"}.*/\1/p'
}

# kubeadm's tags look like 3.6.5-0, and the operator asks for v3.6.5. With that second name, no node has to pull the image.
tag_etcd_image() {
    local preloaded node
    preloaded=$(docker exec "$control_plane" sed -n 's/^ *image: //p' /etc/kubernetes/manifests/etcd.yaml)
    [ "$preloaded" != "$etcd_image" ] || return 0
    for node in "${nodes[@]}"; do docker exec "$node" ctr -n k8s.io images tag --force "$preloaded" "$etcd_image"; done
}

start_boot_etcd() {
    local file
    tag_etcd_image
    docker cp "$work/bin/etcd-operator" "$control_plane:/usr/local/bin/"
    docker exec --interactive "$control_plane" bash -s "$boot_address" "$etcd_image" < tests/kind/boot-etcd.sh
    for file in ca.crt ca.key; do docker cp "$control_plane:/etc/kubernetes/pki/etcd/$file" "$work/"; done
    eventually kubectl get --raw=/readyz --request-timeout=10s
}

# usage: status JSONPATH   A part of the EtcdCluster's status.
status() { kubectl -n kube-system get etcd/kube-etcd --request-timeout=10s -o "jsonpath={.status$1}"; }
leader() { status '.memberStates[?(@.leader==true)].node' | grep .; }

# usage: another_leads NODE
another_leads() { leader | grep -vx "$1"; }

three_members_are_ready() {
    [ "$(status '.memberStates[*].healthy')" = 'true true true' ] && [ "$(status '.conditions[?(@.type=="Ready")].status')" = True ]
}

# usage: timed TITLE COMMAND...
timed() {
    local started=$SECONDS
    "${@:2}"
    echo "$1 took $((SECONDS - started)) s."
}

# usage: under_load TITLE COMMAND...   Sends requests meanwhile, and fails unless each of them succeeds and is applied exactly once.
under_load() {
    local server
    server=$(kubectl config view -o 'jsonpath={.clusters[0].cluster.server}')
    "$built/workload" --kubeconfig "$KUBECONFIG" --server "$server" --rate 30 --max-in-flight 4 --after 3 -- \
        bash -euo pipefail -c "$(declare -f; declare -p log); timed \"\$@\"" demo "$@"
}

scale() {
    show kubectl -n kube-system scale etcd/kube-etcd --replicas=3
    eventually three_members_are_ready
}

# usage: kill_leader WORKER
kill_leader() {
    printf '\nThe only API server is on the control-plane node, so a worker becomes the leader before that is killed.\n'
    show kubectl etcd move-leader "$1"
    show_members
    [ "$(leader)" = "$1" ] || die "The leadership has left $1 again, as it does on an overloaded machine. Run the demo again."
    show docker kill "$1"
    eventually another_leads "$1"
    show_members
}

# usage: restart WORKER
restart() {
    show docker start "$1"
    eventually three_members_are_ready
}

check_prerequisites
check_kind_version
require_no_cluster
rm -rf "$work"
mkdir -p "$work"
: > "$log"
trap clean_up EXIT
trap 'exit 130' INT TERM HUP PIPE

echo "The details are in $log."
step "Building the operator (the first time: 5 to 10 min on 2 cores)" build_operator "$image" "$work/bin"
# Another run may have created the cluster during the build.
require_no_cluster
has_cluster=1
step "Creating the kind cluster $cluster with three nodes" create_cluster
step "Loading the operator's image" kind load docker-image --name "$cluster" "$image"

etcd_version=$(running_etcd_version)
etcd_image=registry.k8s.io/etcd:v$etcd_version
boot_address=$(docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$control_plane")
step "Turning kubeadm's etcd into an installer's boot etcd" start_boot_etcd

show kubectl label nodes "${workers[@]}" node-role.kubernetes.io/control-plane=
timed "The installation" show etcd-operator install --image "$image" --ca-cert "$work/ca.crt" --ca-key "$work/ca.key"
printf '\nA client now writes during each step, and checks that each write is applied exactly once.\n'
under_load "The pivot" show etcd-operator pivot --boot-endpoint "https://$boot_address:12379" --etcd-version "$etcd_version" --size 1
under_load "Scaling" scale
under_load "Killing the leader, until the status showed a new one," kill_leader "${workers[0]}"
under_load "The member's return" restart "${workers[0]}"
show_members
