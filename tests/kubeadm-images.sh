#!/usr/bin/env bash
# Writes the archives of stand-ins for kubeadm's images, under kubeadm's names: the bed's Kubernetes and etcd. kube-proxy and CoreDNS have
# none, and the sandbox is kind.test/pause:stand-in.
# usage: kubeadm-images.sh DIRECTORY CATATONIT [ETCD]
#   CATATONIT   the program that becomes the sandbox's first process
#   ETCD        the directory of another etcd, which gets an image under the name that a pivot uses
set -euo pipefail
directory=$1
catatonit=$2
other_etcd=${3:-}
cd "$(dirname "$0")/.."
kubernetes=$(tests/tools.sh kubernetes)
images=$("$kubernetes/kubeadm" config images list --kubernetes-version "$("$kubernetes/kubeadm" version -o short)")
loader=$(ldd "$BASH" | grep -o '/[^ ]*/ld-[^ ]*')
scratch=$directory/scratch

# usage: archive IMAGE ENTRYPOINT_AS_JSON DIRECTORY PROGRAM...   Writes an image with these programs in /usr/local/bin.
archive() {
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
    tar -cf "$directory/${name/:/-}.tar" -C "$scratch" manifest.json config.json layer.tar
}

mkdir -p "$scratch"
for program in kube-apiserver kube-controller-manager kube-scheduler; do
    archive "$(grep "/$program:" <<< "$images")" null "$kubernetes" "$program"
done
# Not every etcd image of Kubernetes has etcdutl.
archive "$(grep /etcd: <<< "$images")" null "$(tests/tools.sh etcd-of-kubeadm)" etcd etcdctl
archive kind.test/pause:stand-in '["catatonit", "-P"]' "$(dirname "$catatonit")" catatonit
if [ -n "$other_etcd" ]; then
    archive "registry.k8s.io/etcd:v$("$other_etcd/etcd" --version | sed -n 's/^etcd Version: //p')" null "$other_etcd" etcd etcdctl etcdutl
fi
rm -r "$scratch"
