apiVersion: v2
name: penstock
description: Accepts events over HTTP, stores them durably and delivers them
type: application
# This is the version of the templates. The value "image" selects the version of Penstock.
version: 0.4.0
# Before 1.27, a StatefulSet does not recreate the deleted claim of a pending pod.
kubeVersion: ">=1.27.0-0"
