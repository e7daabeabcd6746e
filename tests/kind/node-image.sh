#!/usr/bin/env bash
# Writes the file system of a stand-in for kind's node image to stdout, as a tar archive: Debian's systemd and containerd, the bed's
# Kubernetes and etcd, and the files of node/. It has no images of kube-proxy and CoreDNS, so their pods do not start.
# usage: node-image.sh SCRATCH_DIRECTORY
set -euo pipefail
scratch=$1
cd "$(dirname "$0")/../.."
files=$scratch/files
debian=$(tests/tools.sh kind-node)
kubernetes=$(tests/tools.sh kubernetes)

mkdir -p "$files"/{kind/images,usr/bin,etc/kubernetes/manifests}
cp -a "$debian/." "$files/"
cp -r tests/kind/node/. "$files/"
cp "$kubernetes"/{kubeadm,kubelet,kubectl} "$files/usr/bin/"
"$kubernetes/kubeadm" version -o short > "$files/kind/version"
tests/kubeadm-images.sh "$files/kind/images" "$debian/usr/bin/catatonit"

tar -c --numeric-owner -C "$files" .
rm -rf "$scratch"
