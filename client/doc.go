// Package client calls Penstock's HTTP API. It is a module of its own that needs only the standard library. Package
// apitype has the requests and answers. testdata/producer is a complete producer.
//
// A Client fails over between nodes and limits every wait. Its errors distinguish three outcomes (P7): permanently
// refused, certainly not committed, and unknown. Retryable and Unknown tell them apart.
//
// The client never resends events that a node may have received. The caller must do that, with the same ids.
// It does repeat idempotent changes, such as a channel's spec, at the next node.
//
// Its only state is the address that answered last.
package client
