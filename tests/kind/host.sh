#!/usr/bin/env bash
# A user's machine for the scenarios on kind: a minimal Debian with make, kind and a Docker engine, in namespaces of its own and without a
# route to anywhere. Docker has the image kind.test/node:stand-in. Run this as root in a lane of the bed.
#
# usage: host.sh run OPERATOR WORKLOAD   prints "ready", runs until its input ends, and removes the host. The arguments are those binaries
#        host.sh exec COMMAND...         runs it in the host's copy of the checkout, as a user who is in the group docker and is not root
set -euo pipefail
cd "$(dirname "$0")/../.."
directory=${BED_DIR:?run this in a lane}/kind
root=$directory/root
# Below the lane's cgroup, so that `bed down` also removes a host that was killed.
cgroup=etcdbed/${BED_LANE:?run this in a lane}/kind
user_id=1000
home=/home/user
checkout=$home/etcd-operator
path=/usr/local/bin:/usr/sbin:/usr/bin

is_cgroup_v2() { [ -e /sys/fs/cgroup/cgroup.controllers ]; }

hierarchies() { if is_cgroup_v2; then echo /sys/fs/cgroup; else findmnt --list --noheadings --types cgroup --output TARGET; fi; }

# usage: join_cgroup HIERARCHY   Creates the host's cgroup there, and moves this shell into it.
join_cgroup() {
    local parent=$1
    local name file
    for name in ${cgroup//\// }; do
        mkdir -p "$parent/$name"
        if is_cgroup_v2; then
            sed -E 's/[a-z_]+/+&/g' "$parent/cgroup.controllers" > "$parent/cgroup.subtree_control"
        elif [ -e "$parent/cpuset.cpus" ]; then
            for file in cpuset.cpus cpuset.mems; do cat "$parent/$file" > "$parent/$name/$file"; done
        fi
        parent=$parent/$name
    done
    echo "$BASHPID" > "$parent/cgroup.procs"
}

# In the host's cgroup namespace, a new mount of a hierarchy shows only the host's part of it.
mount_cgroups() {
    local hierarchy options
    if is_cgroup_v2; then
        mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
        # A cgroup that has processes cannot pass its controllers on.
        mkdir "$root/sys/fs/cgroup/init"
        echo 1 > "$root/sys/fs/cgroup/init/cgroup.procs"
        return
    fi
    mount -t tmpfs -o mode=755 cgroup "$root/sys/fs/cgroup"
    while read -r hierarchy options; do
        mount --mkdir -t cgroup -o "${options/name=/none,name=}" cgroup "$root$hierarchy"
    done <<< "$(findmnt --list --noheadings --types cgroup --output TARGET,FS-OPTIONS | sed 's/,release_agent=[^,]*//')"
}

# A privileged container gets all devices of its host, so the host has none of the machine's disks or terminals.
mount_devices() {
    mount -t tmpfs -o mode=755 dev "$root/dev"
    cp -a /dev/{null,zero,full,random,urandom,tty,fd,stdin,stdout,stderr} "$root/dev/"
    mount --mkdir -t devpts -o newinstance,ptmxmode=666 devpts "$root/dev/pts"
    ln -s pts/ptmx "$root/dev/ptmx"
}

mount_file_systems() {
    mkdir "$directory"/{root,upper,work,docker}
    mount -t overlay -o "lowerdir=$(tests/tools.sh kind-host),upperdir=$directory/upper,workdir=$directory/work" overlay "$root"
    # Docker's own overlays cannot be on an overlay.
    mount --mkdir --bind "$directory/docker" "$root/var/lib/docker"
    mount -t tmpfs -o mode=755 run "$root/run"
    mount -t proc proc "$root/proc"
    # Docker would raise the machine's limits on keys.
    mount --bind -o ro "$root/proc/sys/kernel" "$root/proc/sys/kernel"
    mount -t sysfs sysfs "$root/sys"
    mount_cgroups
    mount_devices
}

# usage: install_files OPERATOR WORKLOAD
install_files() {
    install "$(tests/tools.sh kind)/kind" "$root/usr/local/bin/"
    install -D "$1" "$root/opt/prebuilt/etcd-operator"
    install -D "$2" "$root/opt/prebuilt/workload"
    echo "127.0.0.1 localhost" > "$root/etc/hosts"
    echo "nameserver 127.0.0.1" > "$root/etc/resolv.conf"
    echo "user:x:$user_id:$user_id::$home:/bin/bash" >> "$root/etc/passwd"
    mkdir -p "$root$checkout"
    cp -r Makefile Cargo.toml rust-toolchain.toml tests "$root$checkout/"
    chown -R "$user_id:$user_id" "$root$home"
}

# The first process of the host. When it ends, the kernel kills the others and drops the mounts and the network.
init() {
    mount_file_systems
    install_files "$@"
    ip link set lo up
    cd "$root"
    mkdir machine
    pivot_root . machine
    PATH=$path
    umount --lazy /machine
    mount --make-rshared /
    env -i PATH=$path dockerd > /var/log/docker.log 2>&1 &
    wait
}

as_user() {
    nsenter --target "$(< "$directory/pid")" --mount --net --pid --ipc --uts \
        env -i --chdir="$checkout" PATH=$path HOME=$home PREBUILT=/opt/prebuilt \
        setpriv --reuid=$user_id --regid=$user_id --groups=docker "$@"
}

start() {
    local hierarchy
    for hierarchy in $(hierarchies); do join_cgroup "$hierarchy"; done
    exec unshare --cgroup tests/kind/host.sh init "$@"
}

wait_for_docker() {
    local limit=$((SECONDS + 300))
    local log=$directory/upper/var/log/docker.log
    # The log appears once the host has its own root. Before that, the client would reach an engine of the machine.
    until [ -e "$log" ] && pgrep --parent "$launcher" > "$directory/pid" && as_user docker ps > /dev/null 2>&1; do
        if ! kill -0 "$launcher" || [ "$SECONDS" -ge "$limit" ]; then
            echo "Docker has not started: $(tail -n 20 "$directory/init.log" "$log")" >&2
            exit 1
        fi
        sleep 1
    done
}

remove() {
    local hierarchy
    trap '' INT TERM
    # The launcher ends after the last process of the host.
    pkill -KILL --parent "$launcher" || true
    wait "$launcher" || true
    for hierarchy in $(hierarchies); do find "$hierarchy/$cgroup" -type d -delete; done
    rm -rf "$directory"
}

run() {
    rm -rf "$directory"
    mkdir -p "$directory"
    unshare --mount --net --ipc --uts --pid --mount-proc --kill-child tests/kind/host.sh start "$@" > "$directory/init.log" 2>&1 &
    launcher=$!
    trap remove EXIT
    trap 'exit 130' INT TERM
    wait_for_docker
    tests/kind/node-image.sh "$directory/image" | as_user docker import \
        --change 'ENTRYPOINT ["/usr/local/bin/entrypoint.sh"]' --change "ENV container=docker PATH=$path" - kind.test/node:stand-in > /dev/null
    echo ready
    cat > /dev/null
}

case ${1:-} in
    run) run "${@:2}" ;;
    exec) as_user "${@:2}" ;;
    # These two are stages of `run`. Outside of its namespaces they would change the machine.
    start) [ $$ = 1 ] && start "${@:2}" ;;
    init) [ $$ = 1 ] && init "${@:2}" ;;
    *) echo "usage: host.sh run OPERATOR WORKLOAD | exec COMMAND..." >&2; exit 2 ;;
esac
