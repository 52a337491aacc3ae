#!/usr/bin/env bash
# Makes the guest a Kubernetes node. $1 is the name by which the chart asks for the image.
set -euo pipefail
cd "$(dirname "$0")"

start() {
    systemd-run --quiet --unit "$1" --same-dir "$@"
}

modprobe --all overlay br_netfilter
ip address add 10.76.0.2/24 dev eth0
ip link set eth0 up
sysctl --quiet net.ipv4.ip_forward=1

systemctl start containerd
ctr --namespace k8s.io images import pause.tar
ctr --namespace k8s.io images import image.tar
ctr --namespace k8s.io images tag docker.io/library/tallymq:latest "$1"

start kubelet --kubeconfig kubeconfig --config kubelet.yaml --hostname-override guest --node-ip 10.76.0.2
start kube-proxy --kubeconfig kubeconfig --hostname-override guest --cluster-cidr 10.244.0.0/24
start coredns -conf Corefile
# The controllers enforce deadlines, such as the hook's, so they need the same clock as the pods.
controllers=statefulset,deployment,replicaset,job,endpointslice,disruption,nodelifecycle,serviceaccount
controllers+=,persistentvolume-binder,pvc-protection
start kube-controller-manager --kubeconfig kubeconfig --controllers "$controllers" --leader-elect=false --secure-port 0
