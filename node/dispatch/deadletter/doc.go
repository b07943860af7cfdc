// Package deadletter replays and discards dead letters, and keeps this node's dead-letter volume up to date.
//
// An operator can send a replay to any node. That node groups the ids by emitter, commits an audit intent, and
// forwards each group to the emitter's owner (service.go). The owner passes the ids to the emitter's
// replay.Replayer (owner.go), which claims and loads the dead letters through an adapter (letters.go).
//
// Every result has exactly one status per id, arrives within the deadline, and contains no payload. The state
// machine decides whether a dead letter may be replayed. HTTP is left to node/api.
package deadletter
