#!/usr/bin/env bash
# Prepares a build of the operator and of the tests' tools, or says what is missing. It needs no root.
set -euo pipefail
cd "$(dirname "$0")/.."
tests/machine.sh rust go >&2
# Without these, .cargo/protoc.sh first builds a protobuf compiler.
tests/packages.sh protobuf-compiler libprotobuf-dev > /dev/null || true
tests/claim-target.sh
