#!/usr/bin/env bash
# Rust's target directory is shared by all checkouts. Cargo tells old from new by the files' times alone, so it would take another
# checkout's code for this one's. If another one built last, cargo is made to forget the workspace's crates.
set -euo pipefail
cd "$(dirname "$0")/.."
mark=${CARGO_TARGET_DIR:?}/.checkout
# The directory's time of birth tells two archives apart that were unpacked at one path.
checkout="$PWD $(stat -c %W .)"
if [ "$(cat "$mark" 2> /dev/null || true)" != "$checkout" ]; then
    mkdir -p "$CARGO_TARGET_DIR"
    rm -rf "$CARGO_TARGET_DIR"/{*,*/*}/build/etcd-operator{,-*}/*/fingerprint
    echo "$checkout" > "$mark"
fi
