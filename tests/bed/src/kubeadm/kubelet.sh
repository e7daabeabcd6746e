#!/bin/sh
# Starts the kubelet as kubeadm's systemd drop-in does. The node's init runs this again whenever the kubelet exits.
while [ -e /run/kubelet.stopped ] || [ ! -e /var/lib/kubelet/config.yaml ]; do sleep 0.2; done
KUBELET_KUBEADM_ARGS=
KUBELET_EXTRA_ARGS=
# shellcheck source=/dev/null
[ ! -e /var/lib/kubelet/kubeadm-flags.env ] || . /var/lib/kubelet/kubeadm-flags.env
# systemd reads a value up to the end of its line, with or without quotes, and the last one wins.
[ ! -e /etc/default/kubelet ] || KUBELET_EXTRA_ARGS=$(sed -n 's/^KUBELET_EXTRA_ARGS=//p' /etc/default/kubelet | tail -n 1 | tr -d \"\')
echo $$ > /run/kubelet.pid
# kubeadm drops an empty enforceNodeAllocatable from the file, and the kubelet of 1.30 rejects "none" here.
# shellcheck disable=SC2086
exec kubelet --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf \
    --config=/var/lib/kubelet/config.yaml --enforce-node-allocatable= $KUBELET_KUBEADM_ARGS $KUBELET_EXTRA_ARGS "$@"
