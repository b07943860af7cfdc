// Package inbound verifies the webhooks of other services and turns them into events (docs/guides/inbound.md).
//
// It verifies the raw body before it parses any of it, and compares signatures in constant time. It reads no
// clock, socket or secret itself, and commits nothing.
package inbound

import (
	"crypto/hmac"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"penstock/internal/spec"
)

// Request is a webhook as it arrived.
type Request struct {
	Header   http.Header
	Body     []byte
	Received time.Time // by the wall clock, which the sender uses too
}

// Verify returns nil if one of the keys signed the request, and its signed timestamp, if the scheme has one, is
// within the tolerance. The keys come from Key. The error is safe to show to the sender.
func (r Request) Verify(in *spec.Inbound, keys [][]byte) error {
	s := signatureOf(in, r.Header)
	if len(s.candidates) == 0 {
		return errors.New("the request has no signature")
	}
	if s.ambiguous != nil {
		return s.ambiguous
	}
	valid := false
	for _, key := range keys {
		mac := hmac.New(s.hash, key)
		mac.Write([]byte(s.before))
		mac.Write(r.Body)
		mac.Write([]byte(s.after))
		want := mac.Sum(nil)
		for _, text := range s.candidates {
			got, err := s.decode(text)
			valid = err == nil && hmac.Equal(got, want) || valid
		}
	}
	switch {
	case !valid:
		return errors.New("the signature does not match the body")
	case !s.timed:
		return nil
	}
	return r.checkTimestamp(s.timestamp, in.TimestampTolerance().Duration())
}

func (r Request) checkTimestamp(text string, tolerance time.Duration) error {
	seconds, err := strconv.ParseInt(text, 10, 64)
	if err != nil || strconv.FormatInt(seconds, 10) != text { // a leading zero could be the last byte of the signed body
		return fmt.Errorf("the timestamp %.32q is not in Unix seconds", text)
	}
	if seconds < r.Received.Add(-tolerance).Unix() || seconds > r.Received.Add(tolerance).Unix() {
		return fmt.Errorf("the timestamp %d is more than %s away from this node's clock", seconds, tolerance)
	}
	return nil
}
