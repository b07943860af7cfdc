//go:build linux

// Package control manages the cluster under test. Each node is a real `penstock server` process with its own
// network namespace and two loop-mounted file systems, for data and dead letters.
//
// All resources carry the run's name and are removed in reverse order. Processes end with the harness. Open
// will not run while leftovers exist; `jepsen clean` removes them. The package contacts no address outside
// its namespaces. Alternatively, [Compose] drives the containers of a running project.
//
// Package nemesis decides which faults to inject.
package control
