apiVersion: v2
name: wukongim
description: A cluster of WuKongIM-compatible chat servers. See docs/operations/kubernetes.md.
type: application
# Both versions equal the version in Cargo.toml.
version: 0.2.0-dev
appVersion: 0.2.0-dev
# The node ID comes from the pod label apps.kubernetes.io/pod-index, which Kubernetes sets since 1.28.
kubeVersion: ">=1.28.0-0"
