// Package inbound verifies the webhooks of other services and turns them into events (docs/guides/inbound.md).
//
// It verifies the body before it parses any of it, and compares signatures in constant time. It reads no
// clock, socket or secret itself, and commits nothing.
package inbound

import (
	"net/http"
	"time"

	"penstock/internal/signature"
	"penstock/internal/spec"
)

// Request is a webhook as it arrived.
type Request struct {
	Header http.Header
	Query  string // of the URL, still encoded
	Body   []byte // after decompression
	// Compressed is the body as it was sent, if it was compressed. Some senders sign this form, and others Body.
	Compressed []byte
	Received   time.Time // by the wall clock, which the sender uses too
}

// Verify returns nil if one of the keys signed the request, and its signed timestamp, if the scheme has one, is
// within the tolerance. The keys come from signature.Key. The error is safe to show to the sender.
func (r Request) Verify(in *spec.Inbound, keys [][]byte) error {
	bodies := [][]byte{r.Body}
	if r.Compressed != nil {
		bodies = append(bodies, r.Compressed)
	}
	return signature.Verify(in.SignatureScheme(), keys, r.Header, bodies, r.Received, in.TimestampTolerance().Duration())
}
