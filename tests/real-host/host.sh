#!/usr/bin/env bash
# A machine with a kernel and a clock of its own: Debian 13 with systemd, cgroup v2, AppArmor, containerd and kubeadm, on user-mode Linux.
# It has no route to anywhere, and changes nothing on this machine. It has one slow CPU, so run nothing beside it.
#
# usage: host.sh run   Creates target/real-host with the disk, and prints "ready". For each number on its input, it then waits until
#                      the guest is off, and boots it with a clock that is so many days ahead. At SIGTERM or the end of its input, it
#                      kills the guest and removes the directory.
#
# The guest has target/real-host/shared as /host, and runs the scripts that appear there: see guest/usr/local/sbin/serve-requests.
set -euo pipefail
cd "$(dirname "$0")/../.."
directory=$PWD/target/real-host

create_disk() {
    local debian kernel kubernetes root=$directory/root
    debian=$(tests/tools.sh real-host)
    kernel=$(tests/tools.sh user-mode-linux)
    kubernetes=$(tests/tools.sh kubernetes)
    cp -a "$debian" "$root"
    cp -r tests/real-host/guest/. "$root/"
    cp "$kubernetes"/{kubeadm,kubelet,kubectl} "$root/usr/bin/"
    cp -r "$kernel/usr/lib/uml/modules" "$root/usr/lib/"
    chroot "$root" depmod "$(ls "$root/usr/lib/modules")"
    ln -s ../{kubelet,serve-requests}.service "$root/etc/systemd/system/multi-user.target.wants/"
    mkdir -p "$root"/{host,etc/kubernetes/manifests}
    mke2fs -q -t ext4 -d "$root" "$directory/disk" 12G > /dev/null
    rm -r "$root"
    tests/kubeadm-images.sh "$directory/shared/images" "$debian/usr/bin/catatonit" "$(tests/tools.sh etcd)"
}

# usage: boot MICROSECONDS_SINCE_1970
# The kernel needs the C library of its own Debian release, and keeps the guest's memory in a file of /dev/shm.
boot() {
    local kernel root=$directory/kernel
    kernel=$(tests/tools.sh user-mode-linux)
    mount --mkdir -t tmpfs kernel "$root"
    ln -s usr/lib usr/lib64 "$root/"
    mount --mkdir --bind -o ro "$kernel/usr" "$root/usr"
    mount --mkdir --bind "$directory" "$root/machine"
    mount --mkdir -t proc proc "$root/proc"
    mount --mkdir -t tmpfs -o size=4G memory "$root/dev/shm"
    cp -a /dev/{null,urandom} "$root/dev/"
    exec env -i HOME=/ "$(command -v chroot)" "$root" /usr/bin/linux.uml mem=3G ubd0=/machine/disk root=/dev/ubda rw seccomp=on \
        hostfs=/machine/shared con=null con0=null,fd:1 security=apparmor "systemd.clock_usec=$1"
}

remove() {
    trap '' INT TERM
    local launcher
    for launcher in $(jobs -pr); do kill -KILL "$launcher" || true; done
    # Otherwise the shell would report the kill.
    wait 2> /dev/null
    rm -rf "$directory"
}

run() {
    local days
    mkdir -p target
    exec 9> "$directory.lock"
    flock --nonblock 9 || { echo "another real host runs in $directory; wait for its test to end, or stop that test" >&2; exit 1; }
    rm -rf "$directory"
    mkdir "$directory"
    trap remove EXIT
    trap 'exit 130' INT TERM
    create_disk
    echo ready
    while read -r days; do
        wait
        unshare --mount --net --ipc --pid --kill-child tests/real-host/host.sh boot "$(date --date "$days days" +%s%6N)" \
            >> "$directory/console.log" 2>&1 < /dev/null 9>&- &
    done
}

case ${1:-} in
    run) run ;;
    # This is a stage of `run`. Outside of its namespaces it would change the machine.
    boot) [ $$ = 1 ] && boot "$2" ;;
    *) echo "usage: host.sh run" >&2; exit 2 ;;
esac
