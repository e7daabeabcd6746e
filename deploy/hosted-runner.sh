#!/usr/bin/env bash
# Makes a GitHub-hosted runner fit for the test bed, and runs a command on it as root. The logs of a failure go to target/logs.tar.gz.
# usage: hosted-runner.sh COMMAND [ARGUMENT...]
set -euo pipefail
cd "$(dirname "$0")/.."
[ $# != 0 ] || { echo "usage: hosted-runner.sh COMMAND [ARGUMENT...]" >&2; exit 2; }
if [ "${RUNNER_ENVIRONMENT:-}" != github-hosted ]; then
    echo "hosted-runner.sh removes Docker and SDKs, so it runs only on GitHub's runners. Here, run this as root: $*" >&2
    exit 1
fi

# Docker's containerd conflicts with the packages that the bed needs, and its firewall policy drops the traffic between the nodes.
sudo apt-get remove -y -qq docker-ce containerd.io
sudo iptables -P FORWARD ACCEPT
sudo ip6tables -P FORWARD ACCEPT
# The build and the bed need more disk than a runner promises.
sudo rm -rf /usr/local/lib/android /usr/share/dotnet /usr/local/.ghcup

code=0
# sudo would reset both variables, by which Go, micromamba and Rust's toolchain are found.
sudo env "PATH=$PATH" "HOME=$HOME" CI=true "$@" || code=$?
if [ "$code" != 0 ]; then
    # An archive, because only root can read some of the logs, and an artifact's file names may have no colons.
    sudo mkdir -p target
    sudo tar --ignore-failed-read -czf target/logs.tar.gz target/failed target/nextest || true
fi
exit "$code"
