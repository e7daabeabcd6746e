#!/usr/bin/env bash
# The pivot without an operator: what a careful human would type, on the bed. The operator's figures are read beside
# these, and a witness that sees nothing wrong with BLUNT=1 is blind.
#
# usage: by-hand.sh [BED_JSON]         (default target/bed/bed.json; the bed must stand just before the pivot)
#        by-hand.sh BED_JSON scale N       after a pivot by hand: so many members, on the first nodes of the bed
#        by-hand.sh BED_JSON replace NODE  the member of that node lost its data: another takes its place
#   SIZE=3            members at the end
#   SEATS="cp1 cp2"   the nodes that get one (default: the first SIZE of the bed)
#   PARALLEL=1        add all learners before the first starts, instead of one after the other (etcd waits 5 s between)
#   CAREFUL=1         a snapshot of boot first, and the gate before boot goes: a write and a read through each member, equal hashes
#   FAST=1            with PARALLEL=1, every shortcut that we know: restart a learner whose first proposal is lost, remove members
#                     back to back and kill them, and do not wait 5 s to remove boot. Requests in flight may fail
#   WAIT_CLIENTS=1    before boot goes, wait until the API servers hold as many sockets to each new member as to boot
#   CLIENTS_LIMIT=145 but no longer than this many seconds (gRPC's longest reconnect backoff)
#   BLUNT=1           don't wait for clients nor move the leader: kill boot, then remove it
#   MOVE_LEADER=1     with BLUNT=1: move the leader all the same. What is left to see then are the channels that still sit
#                     in reconnect backoff: use PARALLEL=1 and an API server that is a minute old or more
# Prints one JSON line per step: seconds since the start, wall clock, step.
set -euo pipefail

bed_json=${1:-target/bed/bed.json}
verb=${2:-pivot}
size=${SIZE:-3}
case $verb in
    pivot) ;;
    scale) size=${3:?usage: by-hand.sh BED_JSON scale N} ;;
    replace) lost=${3:?usage: by-hand.sh BED_JSON replace NODE} ;;
    *) echo "by-hand.sh: $verb is neither scale nor replace" >&2; exit 2 ;;
esac
for program in jq openssl nsenter ss ip; do
    command -v "$program" > /dev/null || { echo "by-hand.sh: $program is missing (Debian packages jq, openssl, util-linux, iproute2)" >&2; exit 2; }
done
[ -r "$bed_json" ] || { echo "by-hand.sh: $bed_json cannot be read: is a bed up?" >&2; exit 2; }
bed=$(cd "$(dirname "$bed_json")" && pwd)
etcdctl=$bed/bin/etcdctl
field() { jq -re "$1" "$bed_json"; }
boot_node=$(field .boot.node)
boot_url=$(field .boot.clientEndpoint)
boot_port=${boot_url##*:}
# Where membership is asked for and changed.
home=$boot_url
read -r -a seats <<< "${SEATS:-$(field '[.nodes[].name] | .[0:'"$size"'] | join(" ")')}"
[ "${#seats[@]}" = "$size" ] || { echo "by-hand.sh: SIZE=$size but ${#seats[@]} nodes: ${seats[*]}" >&2; exit 2; }
if [ "${BLUNT:-}" = 1 ] && [ "$size" -lt 2 ]; then
    echo "by-hand.sh: BLUNT=1 needs SIZE=2 or more: killing one of two voters leaves no quorum to remove it" >&2; exit 2
fi
ETCDCTL_CACERT=$(field .etcdClient.ca) ETCDCTL_CERT=$(field .etcdClient.cert) ETCDCTL_KEY=$(field .etcdClient.key)
export ETCDCTL_CACERT ETCDCTL_CERT ETCDCTL_KEY ETCDCTL_DIAL_TIMEOUT=2s

is_fast() { [ "${FAST:-}" = 1 ]; }
# Starting jq for each address would be a noticeable part of a fast step.
declare -A ips=()
if is_fast; then
    while read -r node ip; do ips[$node]=$ip; done < <(field '.nodes[] | "\(.name) \(.ip)"')
fi

now_ms() { date +%s%3N; }
started=$(now_ms)
step() { # name, more JSON fields
    local now; now=$(now_ms)
    printf '{"at":%d.%03d,"unixMs":%s,"step":"%s"%s}\n' $(((now - started) / 1000)) $(((now - started) % 1000)) "$now" "$1" "${2:+,$2}"
}
fail() { step failed "\"error\":$(jq -Rn --arg text "$1" '$text')"; exit 1; }
node_ip() { echo "${ips[$1]:-$(field ".nodes[] | select(.name == \"$1\") | .ip")}"; }
url() { echo "https://$(node_ip "$1"):2379"; }
peer_url() { echo "https://$(node_ip "$1"):2380"; }
manifests() { echo "$bed/nodes/$1/etc/kubernetes/manifests"; }
in_netns() { local node=$1; shift; nsenter --net="/run/netns/etcdbed-$node" "$@"; }
ctl() { "$etcdctl" --endpoints "$1" "${@:2}"; }
# Until it works, every 100 ms, 180 s at most; the last error is told.
insist() {
    local error until=$((SECONDS + 180))
    until error=$("$@" 2>&1 > /dev/null); do
        [ "$SECONDS" -lt "$until" ] || fail "$*: $error"
        sleep 0.1
    done
}
# endpoint, add|promote|remove, argument…: one that timed out may have been made all the same, and etcd then refuses the next try.
member() {
    local said
    ! said=$(ctl "$1" member "${@:2}" 2>&1) || return 0
    case $2:$said in
        add:*"already exist"* | promote:*"can only promote a learner member" | remove:*"member not found") ;;
        *) echo "$said" >&2; return 1 ;;
    esac
}
member_id() { ctl "$1" member list -w simple | awk -F', ' -v url="$2" '$4 == url {print $1}'; }

certificates() { # node: server and peer certificate from the CA that boot trusts
    local dir=$bed/nodes/$1/etc/kubernetes/pki/etcd name san
    for name in server peer; do
        san="IP:$(node_ip "$1")"
        [ "$name" = peer ] || san+=",IP:127.0.0.1,DNS:localhost"
        openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$dir/by-hand-$name.key" -subj "/CN=$1" 2> /dev/null |
            openssl x509 -req -CA "$bed/pki/etcd-ca.crt" -CAkey "$bed/pki/etcd-ca.key" -set_serial "0x$(openssl rand -hex 16)" -days 30 \
                -extfile <(printf 'extendedKeyUsage=serverAuth,clientAuth\nsubjectAltName=%s' "$san") -out "$dir/by-hand-$name.crt" 2> /dev/null
    done
}

add_learner() { # node
    insist member "$home" add "$1-1" --learner --peer-urls "$(peer_url "$1")"
    step added "\"node\":\"$1\""
}

start_member() { # node: the static manifest, written in one rename
    local ip pki=/etc/kubernetes/pki/etcd cluster
    ip=$(node_ip "$1")
    # All members with a name; those added here have none yet, but ours is known from the peer URL.
    cluster=$(ctl "$home" member list -w simple | awk -F', ' '{print $3 "=" $4}' | while IFS='=' read -r name peer; do
        for node in "${seats[@]}"; do [ "$peer" != "$(peer_url "$node")" ] || name=$node-1; done
        echo "$name=$peer"
    done | paste -sd,)
    # Under the name of an earlier pod, this one could inherit the kubelet's back-off of 10 s.
    jq -n --arg pod "etcd-by-hand-$(now_ms)" --arg ip "$ip" --arg name "$1-1" --arg cluster "$cluster" --arg pki "$pki" '
        {apiVersion: "v1", kind: "Pod",
         metadata: {name: $pod, namespace: "kube-system", labels: {component: "etcd", tier: "control-plane"}},
         spec: {hostNetwork: true, priorityClassName: "system-node-critical", priority: 2000001000, terminationGracePeriodSeconds: 30,
                containers: [{name: "etcd", image: "etcd.test/etcd:v3.6.18", imagePullPolicy: "IfNotPresent",
                  command: ["/usr/local/bin/etcd", "--name=\($name)", "--data-dir=/var/lib/etcd/by-hand/\($name)",
                    "--listen-client-urls=https://\($ip):2379", "--advertise-client-urls=https://\($ip):2379",
                    "--listen-client-http-urls=http://127.0.0.1:2381",
                    "--listen-peer-urls=https://\($ip):2380", "--initial-advertise-peer-urls=https://\($ip):2380",
                    "--initial-cluster=\($cluster)", "--initial-cluster-state=existing", "--max-learners=9", "--quota-backend-bytes=8589934592",
                    "--feature-gates=InitialCorruptCheck=false,CompactHashCheck=true", "--watch-progress-notify-interval=5s",
                    "--trusted-ca-file=\($pki)/ca.crt", "--cert-file=\($pki)/by-hand-server.crt", "--key-file=\($pki)/by-hand-server.key", "--client-cert-auth=true",
                    "--peer-trusted-ca-file=\($pki)/ca.crt", "--peer-cert-file=\($pki)/by-hand-peer.crt", "--peer-key-file=\($pki)/by-hand-peer.key", "--peer-client-cert-auth=true"],
                  volumeMounts: [{name: "pki", mountPath: $pki, readOnly: true}, {name: "data", mountPath: "/var/lib/etcd"}],
                  resources: {requests: {cpu: "50m", memory: "50Mi"}}}],
                volumes: [{name: "pki", hostPath: {path: $pki, type: "Directory"}}, {name: "data", hostPath: {path: "/var/lib/etcd", type: "DirectoryOrCreate"}}]}}' \
        > "$(manifests "$1")/.etcd-by-hand.tmp"
    mv "$(manifests "$1")/.etcd-by-hand.tmp" "$(manifests "$1")/etcd-by-hand.yaml"
    step manifest "\"node\":\"$1\""
}

wait_started() { # node. Often 7 s: joining by snapshot loses etcd's first proposal to publish itself, and until then
    # it serves no client; the next attempt comes after etcd's request timeout.
    # etcdctl would wait seconds for a port that is not open yet.
    insist listening "$1" 2379
    ! is_fast || restart_if_proposal_is_lost "$1"
    insist ctl "$(url "$1")" --command-timeout=1s endpoint status
    step started "\"node\":\"$1\""
}

# node. The proposal is lost if etcd lists the learner's name, and the learner has applied a snapshot and still does not serve.
# The kubelet restarts a container at once the first time. After 4 s, etcd's own retry comes about as soon as a restart.
restart_if_proposal_is_lost() {
    local limit=$(($(now_ms) + 4000)) snap=$bed/nodes/$1/var/lib/etcd/by-hand/$1-1/member/snap
    while [ "$(now_ms)" -lt "$limit" ]; do
        if compgen -G "$snap/*.snap" > /dev/null && ! compgen -G "$snap/*.snap.db" > /dev/null && is_named "$1"; then
            serves "$1" || { kill_etcd "$1" "$1-1"; step restarted "\"node\":\"$1\""; }
            return
        fi
        ! serves "$1" || return 0
    done
}

is_named() { [[ $(ctl "$home" member list -w simple) == *", $1-1, "* ]]; }
serves() { ETCDCTL_DIAL_TIMEOUT=250ms ctl "$(url "$1")" --command-timeout=250ms endpoint status > /dev/null 2>&1; }

listening() { [ -n "$(in_netns "$1" ss -Hltn "( sport = :$2 )")" ] || { echo "nothing listens on port $2 of $1" >&2; return 1; }; }

promote() { # node: etcd itself refuses while the learner is behind
    insist member "$home" promote "$(member_id "$home" "$(peer_url "$1")")"
    step promoted "\"node\":\"$1\""
}

sockets() { # node, port: established connections per remote address, ours (from the host) left out
    in_netns "$1" ss -Htn state established "( sport = :$2 )" | awk '{sub(/:[0-9]+$/, "", $4); gsub(/[][]|::ffff:/, "", $4); print $4}' |
        { grep -vxF -e "$host_ip" -e 127.0.0.1 || true; } | sort | uniq -c | awk '{print $2, $1}'
}

wait_for_clients() {
    local limit=$((SECONDS + ${CLIENTS_LIMIT:-145})) remote count node there lacking
    while :; do
        lacking=""
        while read -r remote count; do
            # Peers of the cluster come to the peer port, so whoever is here is a client.
            for node in "${seats[@]}"; do
                there=$(sockets "$node" 2379 | awk -v remote="$remote" '$1 == remote {print $2}')
                [ $((${there:-0} * 100)) -ge $((count * 95)) ] || lacking+="$remote has $count to boot and ${there:-0} to $node; "
            done
        done < <(sockets "$boot_node" "$boot_port")
        [ -n "$lacking" ] || break
        if [ "$SECONDS" -ge "$limit" ]; then step clients-not-all-seen "\"lacking\":\"$lacking\""; return; fi
        sleep 0.1
    done
    step clients-seen
}

snapshot() {
    local folder; folder=$(mktemp -d)
    ctl "$boot_url" snapshot save "$folder/boot.db" > /dev/null 2>&1 || fail "the snapshot of boot"
    rm -r "$folder"
    step snapshot
}

gate() {
    local node revision hashes
    for node in "${seats[@]}"; do
        ctl "$(url "$node")" put etcd-by-hand/gate "$node" > /dev/null && ctl "$(url "$node")" get etcd-by-hand/gate > /dev/null || fail "no write through $node"
    done
    ctl "$boot_url" del etcd-by-hand/gate > /dev/null
    revision=$(ctl "$boot_url" endpoint status -w json | jq '.[0].Status.header.revision')
    hashes=$(ctl "$rest,$boot_url" endpoint hashkv --rev "$revision" -w json | jq '[.[].HashKV.hash] | unique | length')
    [ "$hashes" = 1 ] || fail "the hashes differ at revision $revision"
    step gate
}

etcd_pid() { # node, member's name
    local pid
    for pid in $(ip netns pids "etcdbed-$1"); do
        if tr '\0' ' ' 2> /dev/null < "/proc/$pid/cmdline" | grep -q "/etcd .*--name=$2 "; then echo "$pid"; return; fi
    done
    return 1
}

kill_etcd() { # node, member's name. A removed member may have exited by itself.
    local pid
    ! pid=$(etcd_pid "$1" "$2") || kill -KILL "$pid" 2> /dev/null || true
}

leader_off_boot() {
    local target
    target=$(member_id "$boot_url" "$(peer_url "${seats[0]}")")
    # Sent to the leader. Sequential joins leave boot as the leader; if an election moved it, there is nothing to do.
    if ctl "$boot_url" move-leader "$target" > /dev/null 2>&1; then step leader-moved "\"to\":\"${seats[0]}\""; else step leader-was-elsewhere; fi
}

join() { # node
    certificates "$1"
    add_learner "$1"
    start_member "$1"
    wait_started "$1"
    promote "$1"
}

start_together() { # nodes. They start one after the other, or each would wait 7 s for another's peer port.
    local node previous=''
    for node; do add_learner "$node"; done
    for node; do
        [ -z "$previous" ] || wait_for_turn "$previous"
        start_member "$node"
        previous=$node
    done
    for_all wait_started "$@"
}

wait_for_turn() { # the previous node: 400 ms, or with FAST=1 only until its learner has a name
    local limit=$(($(now_ms) + 400))
    is_fast || { sleep 0.4; return; }
    until [ "$(now_ms)" -ge "$limit" ] || is_named "$1"; do sleep 0.05; done
}

for_all() { # function, nodes: one after the other, or with FAST=1 all at once
    local node job running=()
    for node in "${@:2}"; do
        if is_fast; then "$1" "$node" & running+=($!); else "$1" "$node"; fi
    done
    for job in "${running[@]}"; do wait "$job"; done
}

leave() { # node. Removed first, then stopped, as kubeadm does; the lead goes elsewhere before.
    local id; id=$(member_id "$home" "$(peer_url "$1")")
    ctl "$(url "$1")" move-leader "$(member_id "$home" "${home%:*}:2380")" > /dev/null 2>&1 || true
    insist member "$home" remove "$id"
    step removed "\"node\":\"$1\""
    stop_member "$1"
}

leave_together() { # nodes. No removal waits for the previous member to stop.
    local node urls
    urls=$(for node; do url "$node"; done | paste -sd,)
    ctl "$urls" move-leader "$(id_in_list "${seats[0]}")" > /dev/null 2>&1 || true
    for node; do
        insist member "$home" remove "$(id_in_list "$node")"
        step removed "\"node\":\"$node\""
    done
    for_all stop_member "$@"
}

stop_member() { # node: its data goes too
    rm -f "$(manifests "$1")/etcd-by-hand.yaml"
    ! is_fast || kill_etcd "$1" "$1-1"
    insist stopped "$1"
    rm -rf "$bed/nodes/$1/var/lib/etcd/by-hand"
    step stopped "\"node\":\"$1\""
}

stopped() { ! listening "$1" 2380 2> /dev/null || { echo "etcd on $1 still runs" >&2; return 1; }; }

id_in_list() { awk -F', ' -v url="$(peer_url "$1")" '$4 == url {print $1}' <<< "$first_list"; }

has_member() { # node
    if is_fast; then [ -n "$(id_in_list "$1")" ]; else [ -n "$(member_id "$home" "$(peer_url "$1")")" ]; fi
}

scale() {
    local node others joining=() leaving=()
    home=$(url "${seats[0]}")
    ! is_fast || first_list=$(ctl "$home" member list -w simple)
    for node in "${seats[@]}"; do has_member "$node" || joining+=("$node"); done
    if [ "${PARALLEL:-}" = 1 ]; then
        for_all certificates "${joining[@]}"
        start_together "${joining[@]}"
        for node in "${joining[@]}"; do promote "$node"; done
    else
        for node in "${joining[@]}"; do join "$node"; done
    fi
    read -r -a others <<< "$(field '[.nodes[].name] | .['"$size"':] | reverse | join(" ")')"
    for node in "${others[@]}"; do ! has_member "$node" || leaving+=("$node"); done
    if is_fast && [ "${#leaving[@]}" != 0 ]; then
        leave_together "${leaving[@]}"
    else
        for node in "${leaving[@]}"; do leave "$node"; done
    fi
    step 'done'
}

replace() {
    local node
    for node in "${seats[@]}"; do [ "$node" = "$lost" ] || home=$(url "$node"); done
    # Before the kubelet starts it again: with an empty log under its old ID it would harm the others.
    rm -f "$(manifests "$lost")/etcd-by-hand.yaml"
    insist member "$home" remove "$(member_id "$home" "$(peer_url "$lost")")"
    step removed "\"node\":\"$lost\""
    stop_member "$lost"
    join "$lost"
    step 'done'
}

if [ "$verb" != pivot ]; then "$verb"; exit; fi

host_ip=$(ip -o route get "$(node_ip "$boot_node")" | sed -n 's/.* src \([^ ]*\).*/\1/p')
step start "\"size\":$size,\"blunt\":\"${BLUNT:-0}\",\"waitClients\":\"${WAIT_CLIENTS:-0}\",\"parallel\":\"${PARALLEL:-0}\""
for_all certificates "${seats[@]}"
step certificates
# Looked up here, so that nothing slow stands between the last promotion and the end of boot.
rest=$(for node in "${seats[@]}"; do url "$node"; done | paste -sd,)
boot_id=$(ctl "$boot_url" member list -w simple | awk -F', ' '$3 == "boot" {print $1}')
pid=$(etcd_pid "$boot_node" boot) || fail "boot etcd's process was not found on $boot_node"
[ "${CAREFUL:-}" != 1 ] || snapshot
[ "${PARALLEL:-}" != 1 ] || start_together "${seats[@]}"
for node in "${seats[@]}"; do
    if [ "${PARALLEL:-}" != 1 ]; then add_learner "$node"; start_member "$node"; wait_started "$node"; fi
    # At size 1 the clients are waited for while it is still a learner, so that the window of two voters is short.
    if [ "$size" = 1 ] && [ "${WAIT_CLIENTS:-}" = 1 ]; then wait_for_clients; fi
    promote "$node"
done
if [ "$size" != 1 ] && [ "${WAIT_CLIENTS:-}" = 1 ]; then wait_for_clients; fi
[ "${CAREFUL:-}" != 1 ] || gate

if [ "${BLUNT:-}" != 1 ] || [ "${MOVE_LEADER:-}" = 1 ]; then leader_off_boot; fi
move_boot_manifest() { mv "$(manifests "$boot_node")/boot-etcd.yaml" "$bed/nodes/$boot_node/etc/kubernetes/boot-etcd.yaml.away"; }
# etcd's 5 s bind neither a boot etcd without the strict check that removes itself, nor the removal of a member that is dead.
if is_fast && member "$boot_url" remove "$boot_id" 2> /dev/null; then
    step boot-removed
    move_boot_manifest
    kill -KILL "$pid" 2> /dev/null || true
    step boot-killed
elif [ "${BLUNT:-}" = 1 ] || { is_fast && [ "$size" != 1 ]; }; then
    kill -KILL "$pid" 2> /dev/null || true
    move_boot_manifest
    step boot-killed
    insist member "$rest" remove "$boot_id"
    step boot-removed
else
    kill -TERM "$pid"
    step boot-signalled
    insist member "$rest" remove "$boot_id"
    step boot-removed
    move_boot_manifest
    sleep 0.3
    kill -KILL "$pid" 2> /dev/null || true
    step boot-killed
fi
ctl "$rest" endpoint health > /dev/null 2>&1 && step healthy || step unhealthy
step 'done'
