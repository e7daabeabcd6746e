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
version=$("$kubernetes/kubeadm" version -o short)
images=$("$kubernetes/kubeadm" config images list --kubernetes-version "$version")
loader=$(ldd "$BASH" | grep -o '/[^ ]*/ld-[^ ]*')

# usage: preload IMAGE ENTRYPOINT_AS_JSON DIRECTORY PROGRAM...   Adds the archive of an image with these programs in /usr/local/bin.
preload() {
    local name=${1##*/}
    local digest
    tar -cf "$scratch/layer.tar" --dereference --transform 's|^|usr/local/bin/|' -C "$3" "${@:4}"
    # conda-forge's Kubernetes needs the dynamic loader.
    tar -rf "$scratch/layer.tar" --dereference -C / "${loader#/}"
    digest=$(sha256sum < "$scratch/layer.tar" | cut -d' ' -f1)
    jq -n --arg architecture "$(dpkg --print-architecture)" --arg layer "sha256:$digest" --argjson entrypoint "$2" '{
        architecture: $architecture, os: "linux",
        config: {Entrypoint: $entrypoint, Env: ["PATH=/usr/local/bin"]},
        rootfs: {type: "layers", diff_ids: [$layer]}
    }' > "$scratch/config.json"
    jq -n --arg image "$1" '[{Config: "config.json", RepoTags: [$image], Layers: ["layer.tar"]}]' > "$scratch/manifest.json"
    tar -cf "$files/kind/images/${name%:*}.tar" -C "$scratch" manifest.json config.json layer.tar
}

preload_etcd() {
    local image etcd
    image=$(grep /etcd: <<< "$images")
    case $image in
        *:3.5.*) etcd=$(tests/tools.sh etcd-3.5) ;;
        *:3.7.*) etcd=$(tests/tools.sh etcd-3.7) ;;
        *) etcd=$(tests/tools.sh etcd) ;;
    esac
    # Not every etcd image of Kubernetes has etcdutl.
    preload "$image" null "$etcd" etcd etcdctl
}

mkdir -p "$files"/{kind/images,usr/bin,etc/kubernetes/manifests}
cp -a "$debian/." "$files/"
cp -r tests/kind/node/. "$files/"
cp "$kubernetes"/{kubeadm,kubelet,kubectl} "$files/usr/bin/"
echo "$version" > "$files/kind/version"
for program in kube-apiserver kube-controller-manager kube-scheduler; do
    preload "$(grep "/$program:" <<< "$images")" null "$kubernetes" "$program"
done
preload_etcd
preload kind.test/pause:stand-in '["catatonit", "-P"]' "$debian/usr/bin" catatonit

tar -c --numeric-owner -C "$files" .
rm -rf "$scratch"
