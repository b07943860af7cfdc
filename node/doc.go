// Package node wires all parts of a Penstock node together. See docs/internals/ARCHITECTURE.md for an overview.
//
// It manages the node's life cycle: the order of startup and shutdown, reloads and draining. If Run returns nil,
// the node has responded to every accepted request, committed every known outcome, and synced its log and checkpoint.
// Otherwise the next start counts as unclean.
//
// The logic is in the subpackages, such as node/api (HTTP), node/dispatch/owner (running emitters), node/storage
// (the data directory) and node/config (settings).
package node
