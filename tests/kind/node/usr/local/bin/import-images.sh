#!/usr/bin/env bash
# Imports the images that kind's node image has preloaded, at the node's first start.
set -euo pipefail
shopt -s nullglob
for archive in /kind/images/*.tar; do
    ctr -n k8s.io images import "$archive"
    rm "$archive"
done
