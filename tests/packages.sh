#!/usr/bin/env bash
# Makes sure that the machine has these Debian packages, or their programs from elsewhere. Only root installs any, and none is ever removed.
# If one stays missing, this prints why and fails.
# usage: packages.sh PACKAGE...
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

has() { command -v "$1" > /dev/null; }

# Programs count, because other distributions have them too, and Docker's own package brings containerd and runc.
is_present() {
    case $1 in
        containerd) has containerd && has ctr ;;
        containernetworking-plugins) [ -x /usr/lib/cni/bridge ] || [ -x /opt/cni/bin/bridge ] ;;
        e2fsprogs) has mkfs.ext4 ;;
        iproute2) has ip && has tc ;;
        perl-base) has perl ;;
        procps) has pgrep ;;
        *) type -P "$1" > /dev/null || [ "$(dpkg-query -W -f '${db:Status-Status}' "$1" 2> /dev/null)" = installed ] ;;
    esac
}

fail() { echo "missing packages: ${missing[*]} ($1)"; exit 1; }

missing=()
for package; do is_present "$package" || missing+=("$package"); done
[ "${#missing[@]}" != 0 ] || exit 0
has apt-get || fail "these are Debian's names; install them with your package manager"
[ "$(id -u)" = 0 ] || fail "install them with apt-get, as root"

echo "installing Debian packages: ${missing[*]}" >&2
# One broken repository fails the update, although the others may have the packages.
apt-get update -qq >&2 || true
# RUNLEVEL=1 keeps the packages' services from starting where there is no systemd.
if ! output=$(DEBIAN_FRONTEND=noninteractive RUNLEVEL=1 \
    apt-get install -y -q --no-remove --no-install-recommends -o DPkg::Lock::Timeout=120 "${missing[@]}" 2>&1 < /dev/null); then
    echo "$output" >&2
    fail "apt-get said: $(tail -n 1 <<< "$output")"
fi
# Debian starts these; the bed brings its own.
for package in "${missing[@]}"; do
    case $package in containerd | haproxy) systemctl disable -q --now "$package" > /dev/null 2>&1 || true ;; esac
done
