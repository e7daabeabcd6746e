#!/bin/sh
# The part of systemctl that kubeadm and the manual use. A node has no systemd. Its services are the kubelet, and an etcd that a scenario installs.
is_running() { [ -e /run/kubelet.pid ] && [ "$(cat "/proc/$(cat /run/kubelet.pid)/comm" 2> /dev/null)" = kubelet ]; }
stop() {
    touch /run/kubelet.stopped
    ! is_running || kill "$(cat /run/kubelet.pid)"
    while is_running; do sleep 0.1; done
}
case "$1 ${2%.service}" in
    "daemon-reload " | "status kubelet") ;;
    "is-enabled kubelet") echo enabled ;;
    "is-active kubelet") if is_running; then echo active; else echo inactive; exit 3; fi ;;
    "stop kubelet") stop ;;
    "start kubelet") rm -f /run/kubelet.stopped ;;
    "restart kubelet") stop; rm /run/kubelet.stopped ;;
    "start etcd" | "stop etcd") exec env PATH=/usr/local/bin:/usr/bin:/bin /etc/init.d/etcd "$1" ;;
    *) echo "Unit $2 could not be found."; exit 4 ;;
esac
