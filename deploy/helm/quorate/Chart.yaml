apiVersion: v2
name: quorate
description: Replicated locks, queues and keys for applications
type: application
version: 0.9.0
# The node id comes from the label apps.kubernetes.io/pod-index.
kubeVersion: ">=1.28.0-0"
