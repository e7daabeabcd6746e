#!/usr/bin/env bash
# Checks the alert rules with promtool.
set -euo pipefail
cd "$(dirname "$0")/.."
promtool=$(tests/tools.sh prometheus)/promtool
"$promtool" check rules deploy/monitoring/rules.yaml
"$promtool" test rules deploy/monitoring/rules.test.yaml
