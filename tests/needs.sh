# shellcheck shell=bash
# What a test may declare that it needs, and how each need is met. runner.sh sources this.

# usage: obstacle_to NEED   Prints why this machine cannot meet the need, if it cannot. As root it installs Debian packages.
obstacle_to() {
    case $1 in
        root) tests/machine.sh root ;;
        'a test bed') tests/machine.sh scenarios ;;
        'a loop device') losetup --find > /dev/null 2>&1 || echo "the kernel offers none to this user" ;;
        curl | fish | iptables | jq | npm | openssl | strace | zsh | zstd) tests/packages.sh "$1" ;;
        ip) tests/packages.sh iproute2 ;;
        dpkg | rpm) tests/packages.sh "$1" ;;
        'Kubernetes 1.3'[034]) command -v micromamba > /dev/null || echo "micromamba, which downloads it, is not on the PATH" ;;
        "Debian's etcd" | Prometheus | kind) command -v apt-get > /dev/null || echo "apt-get, which downloads it, is missing" ;;
        'a real host')
            [ "$(uname -m)" = x86_64 ] || echo "Debian has user-mode Linux only for x86"
            tests/machine.sh root && tests/packages.sh mmdebstrap e2fsprogs jq
            ;;
        Git | 'the last release') git cat-file -e "${last_release:?}^{commit}" 2> /dev/null || echo "this is not a Git clone with the whole history" ;;
    esac
}

# usage: provide NEED   Installs its tools before the tests start, because a lane has no network, and a build would starve other tests.
provide() {
    local name
    export ETCD_BIN KUBE_BIN S3_BIN
    case $1 in
        etcd) ETCD_BIN=$(install_tool etcd) ;;
        'etcd 3.'[57]) install_tool "${1/ /-}" ;;
        'an old etcd') install_tool etcd-too-old ;;
        "Debian's etcd") install_tool etcd-debian ;;
        Kubernetes | kubeadm | kubectl) KUBE_BIN=$(install_tool kubernetes) ;;
        'Kubernetes 1.3'[0348]) install_tool kubernetes "${1#* }" ;;
        'an object store') S3_BIN=$(install_tool s3) ;;
        'the last release') install_tool release ;;
        "bootkube's step") install_tool bootkube-step ;;
        'a load generator') install_tool load ;;
        age | helm | nfpm | Prometheus) install_tool "${1,}" ;;
        kind) for name in kind kind-host kind-node; do install_tool "$name"; done ;;
        'a real host')
            for name in user-mode-linux real-host kubernetes etcd etcd-of-kubeadm; do install_tool "$name"; done
            build_package
            ;;
        'a test bed')
            for name in etcd Kubernetes helm; do provide "$name"; done
            install_tool etcd-of-kubeadm
            ;;
        root | 'a loop device' | Git | Go | curl | dpkg | fish | ip | iptables | jq | npm | openssl | rpm | strace | zsh | zstd) ;;
        *) die "a test needs \"$1\", which tests/needs.sh does not define" ;;
    esac > /dev/null
}

install_tool() { tests/tools.sh "$@"; }
build_package() { env -u IMAGE -u ARCHS -u DIST_DIR -u PACKAGE_FORMATS deploy/dist.sh; }

# usage: needs_of SELECTION
needs_of() { cut -f 5 "$1" | tr , '\n' | sed '/^$/d' | sort -u; }

# usage: verify_needs SELECTION   Fails on a need that is not defined, and installs nothing.
verify_needs() (
    # shellcheck disable=SC2317,SC2329 # provide calls it.
    install_tool() { :; }
    # shellcheck disable=SC2317,SC2329 # provide calls it.
    build_package() { :; }
    provide_all "$1"
)

# usage: provide_all SELECTION
provide_all() {
    local needs need
    mapfile -t needs < <(needs_of "$1")
    for need in "${needs[@]}"; do provide "$need"; done
}
