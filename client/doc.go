// Package client sends events to Penstock, reads them, operates a cluster, and verifies webhooks. It is a module of its
// own that needs only the standard library. Package apitype has the requests and responses.
//
// To send events, use a [Producer]. It gathers them into requests, and retries those until it knows the outcome.
// To read them, range over [Client.Events]. To receive webhooks, use a [Verifier].
//
// Each method of a [Client] makes one call to the HTTP API, with a timeout and failover between nodes. Errors distinguish
// three outcomes: permanently rejected, certainly not committed, and unknown. Use [Retryable] and [Unknown] to tell them
// apart, and [Problem] to inspect the node's response. A Client only retries idempotent changes, such as a channel's spec,
// at the next node. Use [Retry] for other calls.
package client
