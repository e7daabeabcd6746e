#!/usr/bin/env bash
# nextest's runner for scenarios: gives each one the lane of its slot, and so a network and a bed of its own.
set -euo pipefail
# nextest also lists the tests through its runner, without a slot.
[ -n "${NEXTEST_TEST_GLOBAL_SLOT:-}" ] || exec "$@"
exec "${BED:?}" lane $((NEXTEST_TEST_GLOBAL_SLOT + 1)) -- "$@"
