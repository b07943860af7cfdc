// Package telemetry shows a node to its monitoring and to its supervisor. It only reads.
//
// Each part of a node registers its own metrics. This package has those of the parts that cannot: the state machine,
// which must stay deterministic, and the Raft and gossip libraries. docs/reference/metrics.md lists all metrics.
package telemetry
