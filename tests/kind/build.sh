# shellcheck shell=bash
# Checks the prerequisites and builds the operator for kind, with only Docker and Rust. demo.sh and image.sh source this.
#   PREBUILT=DIR   takes etcd-operator and workload from there instead of building them
# shellcheck source=tests/environment.sh
. tests/environment.sh
built=${PREBUILT:-${CARGO_TARGET_DIR:?run this through make}/$(uname -m)-unknown-linux-gnu/debug}

die() { echo "$*" >&2; exit 1; }

check_prerequisites() {
    if [ -n "${PREBUILT:-}" ]; then tests/machine.sh kind; else tests/machine.sh kind rust; fi >&2
}

# usage: build_operator IMAGE DIRECTORY   Creates the image in Docker, and puts the command and the kubectl plugin in the directory.
build_operator() {
    local image=$1
    local directory=$2
    if [ -z "${PREBUILT:-}" ]; then
        tests/claim-target.sh
        cargo build --locked --workspace --bin etcd-operator --bin workload
    fi
    install -D -m 755 "$built/etcd-operator" "$directory/etcd-operator"
    ln -sf etcd-operator "$directory/kubectl-etcd"
    tar -c --owner=0 --group=0 -C "$directory" etcd-operator | docker import --change 'ENTRYPOINT ["/etcd-operator"]' - "$image" > /dev/null
}
