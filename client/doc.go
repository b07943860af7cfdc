// Package client sends events to Penstock, reads them, operates a cluster, and verifies webhooks. It is a module of its
// own that needs only the standard library. Package apitype has the requests and responses.
//
// To send events, use a [Producer]. It gathers them into requests, and retries those until it knows the outcome.
// To read them, range over [Client.Events]. To receive webhooks, use a [Verifier].
//
// The methods of a [Client] make one call of the HTTP API each. They fail over between nodes and limit every wait. Their
// errors distinguish three outcomes (P7): permanently rejected, certainly not committed, and unknown. [Retryable] and
// [Unknown] tell them apart, and a [Problem] has the node's response. A Client retries only idempotent changes, such as a
// channel's spec, at the next node. [Retry] retries other calls.
package client
