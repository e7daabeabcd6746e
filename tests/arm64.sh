#!/usr/bin/env bash
# Packages the binary for arm64, and runs this machine's integration tests against it under qemu-user (`make test-arm64`).
set -euo pipefail
cd "$(dirname "$0")/.."
tests/packages.sh gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user jq
rustup target add aarch64-unknown-linux-gnu
work=$(mktemp -d)
binfmt=/proc/sys/fs/binfmt_misc
clean_up() {
    [ ! -e $binfmt/etcd-operator-arm64 ] || echo -1 > $binfmt/etcd-operator-arm64
    rm -rf "$work"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

ARCHS=arm64 DIST_DIR=$work deploy/dist.sh
tar -C "$work" -xf "$work"/*.tar.gz etcd-operator

# The relay starts a copy of itself, so the kernel must know the emulator. The pattern is the ELF header's e_machine.
if ! "$work/etcd-operator" --version 2> /dev/null; then
    [ -e $binfmt/register ] || mount -t binfmt_misc binfmt_misc $binfmt
    printf '%s' ':etcd-operator-arm64:M:18:\xb7\x00::'"$(command -v qemu-aarch64)"':' > $binfmt/register
    "$work/etcd-operator" --version
fi
OPERATOR=$work/etcd-operator tests/suites.sh arm64
