// Package peer carries requests between the nodes of a cluster.
//
// An Endpoint dials and listens. It authenticates every connection before use: with TLS if that is
// configured, and always with the gossip key (handshake.go). The connection's header names its purpose: Raft,
// requests, a hello or gossip. A Client sends requests to other nodes, and a Server responds to them. Each
// request names a method, has a deadline, and carries the grant of the user who caused it. A connection of any
// kind closes itself when nothing arrives on it for a few seconds (pulse.go), or when data fails its checksum
// (chunk.go).
//
// The package limits connections (in total, per address and per node), requests in progress, and the size of
// a frame. When a call fails, its CallError says whether the other node may have started on the request.
package peer
