#!/usr/bin/env bash
# Does on a node what `crictl pods --name REGEX -q | xargs crictl rmp -f` does. The nodes have no crictl, so curl makes its two calls.
# usage: remove-pods.sh REGEX
set -euo pipefail

# usage: call METHOD SANDBOX   The request is a gRPC frame of 66 bytes: field 1, with an ID of 64 characters.
call() {
    printf '\0\0\0\0\x42\x0a\x40%s' "$2" |
        curl -sS --noproxy '*' --http2-prior-knowledge --unix-socket /run/containerd/containerd.sock --data-binary @- -o /dev/null \
            -H 'content-type: application/grpc' -H 'te: trailers' "http://localhost/runtime.v1.RuntimeService/$1"
}

filter="labels.\"io.cri-containerd.kind\"==sandbox,labels.\"io.kubernetes.pod.name\"~=\"$1\""
for sandbox in $(ctr -n k8s.io containers list --quiet "$filter"); do
    { call StopPodSandbox "$sandbox" && call RemovePodSandbox "$sandbox"; } &
done
wait
