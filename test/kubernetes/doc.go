// Package kubernetes tests the Helm chart and the drill. No test here runs a kubelet or a container: pods are plain
// processes. The tests on real kubelets are in the directory cluster.
package kubernetes
