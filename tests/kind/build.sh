# shellcheck shell=bash
# Checks the prerequisites and builds the operator for kind, with only Docker and Rust. demo.sh and image.sh source this.
#   PREBUILT=DIR   takes etcd-operator and workload from there instead of building them
built=${PREBUILT:-${CARGO_TARGET_DIR:?run this through make}/$(uname -m)-unknown-linux-gnu/debug}

die() { echo "$*" >&2; exit 1; }
has() { command -v "$1" > /dev/null; }

# Prints a line for each prerequisite that is missing.
missing_prerequisites() {
    local refusal
    if ! has docker; then
        echo "Docker is missing: see https://docs.docker.com/engine/install/"
    elif ! refusal=$(docker ps 2>&1); then
        echo "Docker does not answer. Start it, and check that your user may use it (the group docker): $refusal"
    fi
    has kind || echo "kind is missing: see https://kind.sigs.k8s.io/docs/user/quick-start/"
    [ -z "${PREBUILT:-}" ] || return 0
    has cargo || echo "Rust is missing: see https://rustup.rs"
    if ! cc -static -x c -o /dev/null - <<< 'int main(void) { return 0; }' 2> /dev/null; then
        echo "A C compiler or the static C library is missing: install build-essential (Debian, Ubuntu), or gcc and glibc-static (Fedora)"
    fi
}

check_prerequisites() {
    local missing
    [ "$(uname -s)" = Linux ] || die "This needs Linux, because the nodes run the binary that it builds."
    missing=$(missing_prerequisites)
    [ -z "$missing" ] || die "$missing"
}

# usage: build_operator IMAGE DIRECTORY   Creates the image in Docker, and puts the command and the kubectl plugin in the directory.
build_operator() {
    local image=$1
    local directory=$2
    if [ -z "${PREBUILT:-}" ]; then
        # A source archive has no repository, whose list of files that script needs.
        [ ! -e .git ] || tests/claim-target.sh
        # Flags in the environment would replace those of .cargo/config.toml, which make the binary static.
        env -u RUSTFLAGS cargo build --locked --workspace --bin etcd-operator --bin workload
    fi
    install -D -m 755 "$built/etcd-operator" "$directory/etcd-operator"
    ln -sf etcd-operator "$directory/kubectl-etcd"
    tar -c --owner=0 --group=0 -C "$directory" etcd-operator | docker import --change 'ENTRYPOINT ["/etcd-operator"]' - "$image" > /dev/null
}
