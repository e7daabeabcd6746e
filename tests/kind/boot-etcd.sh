#!/usr/bin/env bash
# Runs on kind's control-plane node, and creates what an installer starts with: a boot etcd on the ports 12379 and 12380, and an API server
# that reaches it through the relay. Boot etcd takes over the data and the certificates of kubeadm's etcd. The API is down meanwhile.
# usage: boot-etcd.sh NODE_IP ETCD_IMAGE
set -euo pipefail
address=$1
image=$2
manifests=/etc/kubernetes/manifests
stopped=/etc/kubernetes/stopped
pki=/etc/kubernetes/pki/etcd
client_url=https://$address:12379
peer_url=https://$address:12380

# usage: call_etcd METHOD JSON   Through the HTTP gateway of kubeadm's etcd, because a node has no etcdctl.
call_etcd() {
    curl --silent --show-error --fail --noproxy '*' --max-time 60 --data "$2" \
        --cacert $pki/ca.crt --cert $pki/healthcheck-client.crt --key $pki/healthcheck-client.key "https://127.0.0.1:2379/v3/$1"
}

# etcd takes its peer URL from the flags only at its first start.
update_peer_url() {
    local member_id
    member_id=$(call_etcd cluster/member/list '{}' | sed -E 's/.*"ID": *"([0-9]+)".*/\1/')
    call_etcd cluster/member/update "{\"ID\": \"$member_id\", \"peerURLs\": [\"$peer_url\"]}"
}

# usage: stop_static_pod NAME   The name of both its manifest and its process.
stop_static_pod() {
    local limit=$((SECONDS + 300))
    mkdir -p $stopped
    mv "$manifests/$1.yaml" $stopped/
    while pgrep --exact "$1" > /dev/null; do
        [ "$SECONDS" -lt "$limit" ] || { echo "The kubelet has not stopped $1: see its log" >&2; exit 1; }
        sleep 1
    done
}

start_boot_etcd() {
    cat > $stopped/boot-etcd.yaml << END
apiVersion: v1
kind: Pod
metadata:
  name: boot-etcd
  namespace: kube-system
spec:
  hostNetwork: true
  priorityClassName: system-node-critical
  containers:
    - name: etcd
      image: $image
      command:
        - /usr/local/bin/etcd
        - --name=boot-etcd
        - --data-dir=/var/lib/etcd-boot
        - --listen-client-urls=$client_url
        - --advertise-client-urls=$client_url
        - --listen-peer-urls=$peer_url
        - --initial-advertise-peer-urls=$peer_url
        - --client-cert-auth
        - --trusted-ca-file=$pki/ca.crt
        - --cert-file=$pki/server.crt
        - --key-file=$pki/server.key
        - --peer-client-cert-auth
        - --peer-trusted-ca-file=$pki/ca.crt
        - --peer-cert-file=$pki/peer.crt
        - --peer-key-file=$pki/peer.key
      resources:
        requests: {cpu: 100m}
      volumeMounts:
        - {name: data, mountPath: /var/lib/etcd-boot}
        - {name: pki, mountPath: $pki, readOnly: true}
  volumes:
    - {name: data, hostPath: {path: /var/lib/etcd-boot, type: Directory}}
    - {name: pki, hostPath: {path: $pki, type: Directory}}
END
    mv $stopped/boot-etcd.yaml $manifests/
}

start_api_server() {
    local flags='\1--etcd-servers=https://127.0.0.1:2384\n\1--etcd-healthcheck-timeout=10s\n\1--etcd-readycheck-timeout=10s'
    sed -i -E "s|^( *- )--etcd-servers=.*|$flags|" $stopped/kube-apiserver.yaml
    mv $stopped/kube-apiserver.yaml $manifests/
}

update_peer_url
stop_static_pod kube-apiserver
stop_static_pod etcd
start_boot_etcd
etcd-operator relay install --boot-endpoint "$client_url" --image "$image" --ca-cert $pki/ca.crt --ca-key $pki/ca.key
start_api_server
