#!/usr/bin/env bash
# Installs a program that the tests or the packaging need into the cache, once, and prints the directory that holds it.
# With micromamba on the PATH it comes prebuilt from conda-forge where that has it; otherwise it is built from source.
#
# usage: tools.sh kubernetes [VERSION]   1.30, 1.33, 1.34 or 1.38; default: $KUBERNETES_VERSION, else 1.34 with micromamba and 1.38 without
#        tools.sh etcd|etcd-3.5|etcd-3.7|etcd-too-old|etcd-debian|s3|age|actionlint|bbolt|helm|lychee|mdbook|nextest|nfpm|deny|mutants|prometheus|zig
#        tools.sh bootkube-step          the program that makes the calls of bootkube's pivot step
#        tools.sh load                   the program that writes to etcd during the scaling benchmark
#        tools.sh kind|kind-host|kind-node   kind, and the root file systems of tests/kind/host.sh
#        tools.sh real-host|user-mode-linux  the root file system and the kernel of tests/real-host/host.sh
#        tools.sh etcd-of-kubeadm        the etcd that the default version of kubeadm runs
#        tools.sh release                the binary, deploy/ and crds/ of the last release
set -euo pipefail
CDPATH='' cd "$(dirname "$0")/.."
# shellcheck source=tests/environment.sh
. tests/environment.sh
cache=${BED_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/etcd-operator-bed}/tools
# Go's compiler spends less time collecting garbage, for more memory.
export GOGC=400 GOMEMLIMIT=2GiB
# The tools and the last release are built with this checkout's Rust, so that one toolchain is enough.
RUSTUP_TOOLCHAIN=${RUSTUP_TOOLCHAIN:-$(sed -n 's/^channel = "\(.*\)"/\1/p' rust-toolchain.toml)}
export RUSTUP_TOOLCHAIN

has_conda() { command -v micromamba > /dev/null; }

# usage: once NAME COMMAND...   COMMAND installs into $prefix/bin.
once() {
    prefix=$cache/$1
    if [ ! -e "$prefix/.complete" ]; then
        mkdir -p "$cache"
        exec 9> "$prefix.lock"
        flock 9
        if [ ! -e "$prefix/.complete" ]; then
            echo "installing $1 ..." >&2
            rm -rf "$prefix"
            "${@:2}" >&2
            touch "$prefix/.complete"
        fi
    fi
    echo "$prefix/bin"
}

from_conda() { micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "$@"; }
# With the flags of bed/go/build.sh, so that the packages that they share are compiled once.
from_go() { GOBIN=$prefix/bin CGO_ENABLED=0 go install -C "${2:-.}" -trimpath -gcflags=all=-dwarf=false -ldflags '-s -w' "$1"; }
# Outside of the checkout, whose cargo settings are for the operator. Optimizing would take longer than the tools run.
from_cargo() (
    export CARGO_PROFILE_DEV_DEBUG=false
    cd /
    cargo install --locked --debug --root "$prefix" --target-dir "$prefix/build" "$1"
    rm -rf "$prefix/build"
)

# Unpacked, because installing the package would start its server.
from_debian() {
    mkdir -p "$prefix"
    # A fresh machine may have no package lists yet.
    (cd "$prefix" && { apt-get download -q "$1" || { apt-get update -qq && apt-get download -q "$1"; }; } && dpkg -x ./*.deb . && rm ./*.deb)
    ln -s usr/bin "$prefix/bin"
}

# usage: debian_root PACKAGE...   A minimal Debian 13, on which kind's node image is based too, with these packages.
debian_root() { bootstrap_debian trixie essential "$@"; }

# usage: bootstrap_debian SUITE VARIANT PACKAGE...
bootstrap_debian() {
    local checks_expiry=true
    tests/packages.sh mmdebstrap debian-archive-keyring
    mkdir -p "$prefix"
    # mmdebstrap ignores the machine's settings of apt, and a machine whose mirror is a snapshot has turned this one off.
    eval "$(apt-config shell checks_expiry Acquire::Check-Valid-Until/b)"
    # In a mount namespace, so that an interruption leaves nothing mounted in the cache.
    unshare --mount mmdebstrap --aptopt="Acquire::Check-Valid-Until $checks_expiry" --variant="$2" --include="${*:3}" "$1" "$prefix/bin"
}

# usage: from_git COMMIT
from_git() {
    mkdir -p "$prefix/source" "$prefix/bin"
    git archive "$1" | tar -x -C "$prefix/source"
    local target
    target=$(rustc --print host-tuple)
    (cd "$prefix/source" && RUSTFLAGS="-C target-feature=+crt-static" cargo build --locked --target "$target" --target-dir target)
    cp -r "$prefix/source"/{"target/$target/debug/etcd-operator",deploy,crds} "$prefix/bin/"
    rm -rf "$prefix/source"
}

etcd_of_kubeadm() {
    local directory
    directory=$(tests/tools.sh kubernetes)
    case $("$directory/kubeadm" version -o short) in
        v1.3[0-3].*) tests/tools.sh etcd-3.5 ;;
        v1.38.*) tests/tools.sh etcd-3.7 ;;
        *) tests/tools.sh etcd ;;
    esac
}

kubernetes() {
    local version=${1#v}
    if [ -z "$version" ]; then version=$(has_conda && echo 1.34 || echo 1.38); fi
    case $version in
        1.38 | 1.38.0) exec tests/bed/go/build.sh kubernetes ;;
        1.34 | 1.34.3) version=1.34.3 ;;
        1.33 | 1.33.4) version=1.33.4 ;;
        1.30 | 1.30.3) version=1.30.3 ;;
        *) echo "KUBERNETES_VERSION=$version: the bed has 1.30, 1.33, 1.34 and 1.38" >&2; exit 1 ;;
    esac
    has_conda || { echo "KUBERNETES_VERSION=$version comes from conda-forge: put micromamba on the PATH, or use 1.38" >&2; exit 1; }
    once "kubernetes-$version" from_conda "kubernetes-server=$version" "kubernetes-client=$version"
}

# usage: prebuilt_or NAME CONDA_PACKAGE COMMAND...   The version is the newest that conda-forge offers, so that both ways give the same.
prebuilt_or() { if has_conda; then once "$1" from_conda "$2"; else once "$1" "${@:3}"; fi; }

# usage: own_program NAME FOLDER   A Go program in tests/conformance, which is built again when its source changes.
own_program() {
    local digest
    digest=$(cat tests/conformance/go.sum "tests/conformance/$2"/*.go | sha256sum | cut -c 1-16)
    once "$1-$digest" from_go "./$2" tests/conformance
}

case ${1:-} in
    kubernetes) kubernetes "${2:-${KUBERNETES_VERSION:-}}" ;;
    etcd | etcd-3.5 | etcd-3.7 | etcd-too-old | s3) exec tests/bed/go/build.sh "$1" ;;
    etcd-of-kubeadm) etcd_of_kubeadm ;;
    age) prebuilt_or age-1.3.1 age=1.3.1 from_go filippo.io/age/cmd/...@v1.3.1 ;;
    actionlint) once actionlint-1.7.12 from_go github.com/rhysd/actionlint/cmd/actionlint@v1.7.12 ;;
    bootkube-step) own_program bootkube-step bootkube ;;
    load) own_program load load ;;
    bbolt) once bbolt-1.5.1 from_go go.etcd.io/bbolt/cmd/bbolt@v1.5.1 ;;
    helm) prebuilt_or helm-4.2.0 kubernetes-helm=4.2.0 from_go helm.sh/helm/v4/cmd/helm@v4.2.0 ;;
    lychee) prebuilt_or lychee-0.23.0 lychee=0.23.0 from_cargo lychee@0.23.0 ;;
    mdbook) prebuilt_or mdbook-0.5.2 mdbook=0.5.2 from_cargo mdbook@0.5.2 ;;
    nextest) prebuilt_or nextest-0.9.132 cargo-nextest=0.9.132 from_cargo cargo-nextest@0.9.132 ;;
    nfpm) once nfpm-2.48.0 from_go github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.48.0 ;;
    deny) prebuilt_or deny-0.19.0 cargo-deny=0.19.0 from_cargo cargo-deny@0.19.0 ;;
    mutants) once mutants-27.1.0 from_cargo cargo-mutants@27.1.0 ;;
    etcd-debian) once etcd-debian from_debian etcd-server ;;
    prometheus) once prometheus from_debian prometheus ;;
    kind) once kind-0.34.0 from_go sigs.k8s.io/kind@v0.34.0 ;;
    kind-host) once kind-host-13 debian_root docker.io docker-cli make mount ;;
    kind-node) once kind-node-13 debian_root systemd containerd containernetworking-plugins catatonit iptables iproute2 mount procps curl ;;
    real-host)
        once real-host-13 debian_root systemd-sysv udev dbus kmod apparmor containerd catatonit iptables iproute2 mount procps openssl
        ;;
    # Older kernels lack the mode that runs without ptrace, and are too slow.
    user-mode-linux) once user-mode-linux bootstrap_debian sid extract user-mode-linux ;;
    zig) once zig-0.15.2 from_conda zig=0.15.2 ;;
    release) once "release-$last_release" from_git "$last_release" ;;
    *) sed -n 's/^# \(usage: tools\|       tools\)/\1/p' tests/tools.sh >&2; exit 2 ;;
esac
