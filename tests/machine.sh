#!/usr/bin/env bash
# Checks within seconds what this machine can do. Prints a line for each thing that is missing, and then fails.
# usage: machine.sh bed          runs the test bed; if only Debian packages are missing, they are installed
#        machine.sh scenarios    also has the memory and the free disk that the demo and the scenarios need
#        machine.sh ABILITY...   rust: builds the operator            root: mounts file systems and creates namespaces
#                                go: builds etcd and other tools      kind: creates a kind cluster
#                                tmp: runs programs from TMPDIR
set -uo pipefail
CDPATH='' cd "$(dirname "$0")/.." || exit
# shellcheck source=tests/environment.sh
. tests/environment.sh

has() { command -v "$1" > /dev/null; }
can_link() { cc -static -x c -o /dev/null - <<< 'int main(void) { return 0; }' 2> /dev/null; }

# usage: check_writable VARIABLE DIRECTORY
check_writable() {
    { [[ $2 = /* ]] && mkdir -p "$2" && [ -w "$2" ]; } 2> /dev/null ||
        echo "$1 ($2) cannot be written: change its owner, or set $1 to a directory of yours"
}

# usage: check_downloads VARIABLE DIRECTORY   One that exists may be read-only, and have everything already.
check_downloads() { [ -d "$2" ] || check_writable "$@"; }

# What an earlier build has left there counts as room.
check_room_for_build() {
    local free used
    free=$(df -Pk "$1" 2> /dev/null | awk 'NR == 2 {print $4}')
    [ -n "$free" ] && [ "$free" -lt $((3 << 20)) ] || return 0
    used=$(du -sk "$1" 2> /dev/null | cut -f 1)
    [ $((free + used)) -ge $((3 << 20)) ] ||
        echo "$1 has $((free >> 10)) MiB free, and the build needs 3 GiB or more: make room, or set CARGO_TARGET_DIR to a larger disk"
}

# On an empty package, cargo reads the user's settings and starts rustc as they say, but downloads and compiles nothing.
check_cargo_settings() (
    probe=$(mktemp -d 2> /dev/null) || exit 0
    trap 'rm -rf "$probe"' EXIT
    printf '[workspace]\n[package]\nname = "probe"\n[lib]\npath = "lib.rs"\n' > "$probe/Cargo.toml"
    refusal=$(CARGO_TARGET_DIR=$probe cargo metadata --quiet --offline --format-version 1 --manifest-path "$probe/Cargo.toml" 2>&1 > /dev/null) ||
        echo "cargo does not work with your settings. Check RUSTC_WRAPPER and ${CARGO_HOME:-~/.cargo}/config.toml: $(tr -s '\n ' ' ' <<< "$refusal")"
)

check_rust() {
    local version wanted sudo_hint="${SUDO_USER:+, or keep yours with: sudo env \"PATH=\$PATH\" \"HOME=\$HOME\" make ...}"
    wanted=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    if ! has cargo || ! has rustc; then
        echo "Rust is missing from the PATH: see https://rustup.rs$sudo_hint"
    # rustup may download the toolchain now, so its progress and its errors stay visible.
    elif ! version=$(rustc --version | cut -d ' ' -f 2); then
        echo "$(command -v rustc) fails with the error above. With rustup, run \"rustup toolchain install\" in $PWD$sudo_hint"
    elif ! printf '%s\n' "$wanted" "$version" | sort -CV; then
        echo "Rust $wanted or later is needed, and $(command -v rustc) is $version${RUSTUP_TOOLCHAIN:+ (RUSTUP_TOOLCHAIN=$RUSTUP_TOOLCHAIN)}:" \
            "install https://rustup.rs, and put it first on the PATH"
    else
        check_downloads CARGO_HOME "${CARGO_HOME:-${HOME:-}/.cargo}"
        check_cargo_settings
    fi
    can_link || { tests/packages.sh gcc libc6-dev > /dev/null && can_link; } ||
        echo "A C compiler or the static C library is missing: install gcc and libc6-dev (Debian, Ubuntu), or gcc and glibc-static (Fedora)"
    { mkdir -p target && [ -w target ]; } 2> /dev/null || echo "$PWD/target cannot be written: change its owner, or work in a copy of the source"
    [ -z "${BED_CACHE:-}" ] || check_writable BED_CACHE "$BED_CACHE"
    if [ -n "${CARGO_TARGET_DIR:-}" ]; then
        check_writable CARGO_TARGET_DIR "$CARGO_TARGET_DIR"
        check_room_for_build "$CARGO_TARGET_DIR"
    fi
}

can_run_from_temporary_directory() (
    probe=$(mktemp) || exit
    trap 'rm "$probe"' EXIT
    chmod +x "$probe" && "$probe"
) 2> /dev/null

check_tmp() {
    can_run_from_temporary_directory || echo "The tests cannot write and run programs in ${TMPDIR:-/tmp}: set TMPDIR to a directory without noexec"
}

check_go() {
    local version
    # In a module, an older Go downloads the version that go.mod names, if it may.
    if ! version=$(cd tests/bed/go/etcd && go env GOVERSION 2> /dev/null) && has go; then
        echo "Go fails. Correct its settings, or install Go 1.27 or later from https://go.dev/doc/install: $(cd tests/bed/go/etcd && go env GOVERSION 2>&1 | tail -n 1)"
    elif ! printf '%s\n' go1.27 "$version" | sort -CV; then
        echo "Go 1.27 or later is missing from the PATH${version:+ (found $version)}: see https://go.dev/doc/install"
    else
        check_writable GOCACHE "$(go env GOCACHE)"
        check_downloads GOMODCACHE "$(go env GOMODCACHE)"
    fi
}

check_root() {
    if [ "$(id -u)" != 0 ]; then
        echo "this user is not root"
    elif ! grep -qE '^ *0 +0 +4294967295$' /proc/self/uid_map 2> /dev/null && [ -e /proc/self/uid_map ]; then
        echo "this is root only in a user namespace, as in a rootless container"
    elif ! unshare --mount --net --pid --fork --mount-proc mount -t tmpfs probe /tmp 2> /dev/null; then
        echo "root may not create namespaces or mounts here, as in a container without --privileged"
    fi
}

# containerd keeps its overlays below target/, which fails if that is an overlay itself.
can_mount_overlay() (
    mkdir -p target && probe=$(mktemp -d "$PWD/target/probe.XXXXXX") || exit
    trap 'rm -rf "$probe"' EXIT
    cd "$probe" && mkdir lower upper work merged &&
        unshare --mount mount -t overlay probe -o lowerdir=lower,upperdir=upper,workdir=work merged
) 2> /dev/null

check_kernel() {
    [ -w /sys/fs/cgroup/cgroup.procs ] || [ -w /sys/fs/cgroup/memory/cgroup.procs ] || echo "/sys/fs/cgroup has no writable cgroup hierarchy"
    [ -w /proc/sys/vm/overcommit_memory ] || echo "/proc/sys is read-only, and a kubelet writes to it"
    can_mount_overlay || echo "$PWD/target cannot hold an overlay file system: put the source on ext4 or XFS, in a container on a volume"
}

# usage: check_disk [PERCENT]   The nodes, their images and a frozen copy take 6 GiB, and that share of the disk must stay free.
check_disk() {
    df -Pk target 2> /dev/null | awk -v percent="${1:-0}" 'NR == 2 && $4 < (needed = $2 * percent / 100 + 6 * 2^20) {
        printf "%s has %d GiB free, and %.1f are needed%s\n", $6, $4 / 2^20, needed / 2^20, percent ? " (6 GiB and " percent "% of its size)" : ""}'
}

check_room_for_scenarios() {
    # The kernel keeps a part of the 8 GB for itself.
    awk '/^MemTotal/ && $2 < 7e6 {printf "the machine has %.1f GB of memory, and 8 are needed\n", $2 / 1e6}' /proc/meminfo
    # The nodes share this disk, and take no backup unless 15% of it are free.
    check_disk 15
}

check_network() {
    unshare --net sh -c 'ip link add probe type bridge && ip link add type veth && iptables -t nat -N PROBE' 2> /dev/null ||
        echo "the kernel lacks bridges, veth devices or NAT"
    ip -o address | awk '$2 != "etcdbed0" && $4 ~ /^(10\.83\.0\.|10\.244\.|fd00:83::|fd00:244:)/ {print $2 " has the address " $4 ", whose network the bed uses"}'
}

check_packages() {
    tests/packages.sh containerd runc haproxy iptables iproute2 containernetworking-plugins conntrack curl jq openssl socat procps e2fsprogs perl-base
}

# usage: require CHECK...   Ends the script if any of them prints a line.
require() {
    local check missing
    missing=$(for check; do "$check"; done)
    [ -z "$missing" ] || { echo "$missing"; exit 1; }
}

check_kind() {
    local refusal
    if ! has docker; then
        echo "Docker is missing: see https://docs.docker.com/engine/install/"
    elif ! refusal=$(timeout 20 docker ps 2>&1); then
        echo "Docker does not answer. Start it, and check that your user may use it (the group docker): $refusal"
    fi
    has kind || echo "kind is missing: see https://kind.sigs.k8s.io/docs/user/quick-start/"
}

[ "$(uname -s)" = Linux ] || { echo "This needs Linux, because the nodes run the binary that it builds."; exit 1; }
case ${1:-} in
    rust | go | tmp | root | kind) require "${@/#/check_}" ;;
    bed | scenarios)
        # In stages, so that nothing is installed on a machine that could not run the bed anyway.
        require check_root
        require check_go check_kernel check_disk
        [ "$1" = bed ] || require check_room_for_scenarios
        require check_packages
        require check_network
        ;;
    *) echo "usage: machine.sh bed|scenarios, or machine.sh rust|go|tmp|root|kind..." >&2; exit 2 ;;
esac
