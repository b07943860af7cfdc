// Package queue lets any node serve the workers of a queue. It passes receives, settlements and counts to the queue's
// owner, where package emit keeps the leases. If the owner changes, it asks the next one within the same request.
//
//	worker ──> any node ── queue.receive, queue.settle, queue.count ──> owner ──> commit ──> response
//	              └─ all long polls of a queue share one queue.await, which leases nothing (poll.go)
//
// It also makes receipt handles (handle.go), and the copies by which a replay or a redrive puts an event into a queue
// (copy.go). It checks no roles, and knows nothing of the protocol of SQS. docs/internals/format/queue.md has the formats.
package queue
