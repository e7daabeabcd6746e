#!/usr/bin/env bash
# Rust's target directory is shared by all checkouts. Cargo tells old from new by the files' times alone, so with two
# checkouts it would take the other one's code for this one's: when another one built last, this one's sources are made new.
set -euo pipefail
cd "$(dirname "$0")/.."
mark=${CARGO_TARGET_DIR:?}/.checkout
if [ "$(cat "$mark" 2> /dev/null || true)" != "$PWD" ]; then
    mkdir -p "$CARGO_TARGET_DIR"
    git ls-files -z | xargs -0 touch -c
    printf '%s\n' "$PWD" > "$mark"
fi
