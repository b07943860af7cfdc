// Package kubernetes tests the Helm chart and the drill. No test here runs a kubelet or a container: pods are plain
// processes, or only objects in a real API server. docs/operate/kubernetes.md lists the gaps.
package kubernetes
