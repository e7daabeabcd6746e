#!/usr/bin/env bash
# The first process of a node. It prepares the container for systemd and the kubelet.
set -euo pipefail

# The container is privileged, and only the network's sysctls are its own.
protect_machine() {
    local name copy
    mount -o remount,bind,ro /sys
    mount --bind /proc/sys/net /proc/sys/net
    mount --rbind /proc/sys /proc/sys
    mount -o remount,bind,ro /proc/sys
    # The kubelet does not start unless it can set these, so it gets copies.
    for name in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops} kernel/keys/{root_maxkeys,root_maxbytes}; do
        copy=/run/sysctl-${name##*/}
        cat "/proc/sys/$name" > "$copy"
        mount --bind "$copy" "/proc/sys/$name"
    done
    # The kubelet wants to read the kernel's log.
    ln -s console /dev/kmsg
}

# kind configures this parent for the pods' cgroups. With cgroup v1, systemd does not create it in every hierarchy.
create_kubelet_cgroup() {
    local hierarchy
    for hierarchy in $(findmnt --list --noheadings --types cgroup --output TARGET); do
        [ ! -e "$hierarchy/cpuset.cpus" ] || echo 1 > "$hierarchy/cgroup.clone_children"
        mkdir -p "$hierarchy/kubelet.slice"
    done
}

protect_machine
create_kubelet_cgroup
mount --make-rshared /
tr -d - < /proc/sys/kernel/random/uuid > /etc/machine-id
# With cgroup v1, systemd would otherwise also mount the v2 hierarchy, and create its cgroups at the machine's root of it.
exec /usr/lib/systemd/systemd --unit=node.target systemd.legacy_systemd_cgroup_controller=1
