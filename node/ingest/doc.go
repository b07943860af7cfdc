// Package ingest is the only way for events to enter the log. Its entrances are the HTTP port, the SQS port, inbound
// webhooks and sources, which all use its [Service]. The package knows no protocol: each entrance authenticates and parses
// its requests, and converts an [Error] for its clients.
//
// A [Request] takes these steps, in this order (request.go):
//
//  1. It enters. Its producer must be within its quota, and [Admission] must have capacity. Its work on the CPU is then
//     exempt from the limit on floods. The entrance now parses the body.
//  2. Its events are kept: the reservation changes from the parser's buffers to the events.
//  3. The sources of the events must be those of the producer.
//  4. The producer's quota is charged.
//  5. Package intake checks the events against the channel's spec.
//  6. The disk, the log and the channel's backlog must have space (capacity.go).
//  7. The events are encoded and committed, all or none (commit.go).
//  8. Each event is counted once, whichever step has rejected it (metrics.go).
//
// An inbound webhook has a signature instead of a credential, which is verified after step 1. So it has no sources and no
// quota. It is never exempt, because whoever has seen it can send it again.
//
// Step 5 uses this node's copy of the spec, which may be out of date. So the command carries the spec's version. If
// the state machine rejects it as stale, the node catches up, builds the events again from the request, and repeats the steps
// after that, except the charge.
//
// A source takes only steps 5 and 6 and the encoding here. It commits by itself, because its commands form a chain
// and it never gives up (package source).
package ingest
