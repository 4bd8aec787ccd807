#!/usr/bin/env bash
# Prints the path of a program that tests/external/kubernetes runs. Installs it on first use (scripts/conda.sh).
#
#     scripts/kubernetes.sh helm|kubectl|etcd|kube-apiserver|kube-controller-manager|kube-scheduler
set -euo pipefail

case "${1:-}" in
helm) package=kubernetes-helm=4.2.0 ;;
kubectl) package=kubernetes-client=1.34.3 ;;
etcd) package=etcd=3.4.16 ;;
kube-apiserver | kube-controller-manager | kube-scheduler) package=kubernetes-server=1.34.3 ;;
*) echo "kubernetes: error: unknown program '${1:-}' (see $0 for the list)" >&2 && exit 2 ;;
esac
exec "$(dirname "${BASH_SOURCE[0]}")/conda.sh" "$package" "$1"
