apiVersion: v2
name: altair
description: A clustered message broker
type: application
version: 0.1.0
appVersion: 0.1.0
# Required for the pod-index label and for StatefulSet ordinals that start at 1.
kubeVersion: ">=1.28.0-0"
