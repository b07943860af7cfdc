// Package node wires all parts of a Penstock node together. See docs/internals/ARCHITECTURE.md for an overview.
//
// It manages the node's life cycle: the order of startup and shutdown, reloads and draining. If Run returns nil,
// the node has responded to every accepted request, committed every known outcome, and synced its log and checkpoint.
// Otherwise the next start counts as unclean.
//
// The logic is in the subpackages, such as node/api (HTTP), node/dispatch/owner (running emitters), node/storage
// (the data directory) and node/config (settings).
//
// The files are best read in the order of a node's life:
//
//   - run.go is the entry point, and node.go opens the parts in order, while startup.go responds to health checks.
//   - security.go, storage.go, cluster.go, delivery.go, backup.go and serve.go each wire one layer.
//   - membership.go and reload.go handle changes while the node runs.
//   - drain.go shuts it down, and exit.go chooses the exit code.
package node
