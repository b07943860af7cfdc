// Package ingest is the one way by which events enter the log. Producers, inbound webhooks and sources all use its
// [Service]. It knows no HTTP, tokens or quotas.
//
// A request takes these steps:
//
//  1. [Admission] reserves its memory, or refuses it at once (admission.go).
//  2. Package intake checks its events against the channel's spec.
//  3. The disk, the log and the channel's backlog must have room (capacity.go).
//  4. The events are encoded and committed, all or none (commit.go).
//
// Step 2 uses this node's copy of the spec, which may be out of date. So the command carries the spec's version. If
// the state machine refuses it as stale, the service catches up and begins again at step 2.
//
// A source takes only steps 2 and 3 and the encoding here. It commits by itself, because its commands form a chain
// and it never gives up (package source).
package ingest
