//go:build linux

// Package runner executes one run. It creates the cluster, starts the clients and the nemesis, heals the
// faults, waits for recovery, collects and checks the evidence, and writes the report.
//
// It always removes its resources. The evidence is stored in one directory outside the faulted volumes, and
// Recheck can evaluate it again.
package runner
