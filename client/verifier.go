package client

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// VerifierConfig configures a Verifier.
type VerifierConfig struct {
	// Secrets lists one or more signing secrets, each of which is whsec_ followed by at least 16 bytes in base64. A request
	// is accepted if it is signed with any of them.
	Secrets []string

	// Tolerance is how far a request's timestamp may differ from the local clock. The default is 5 minutes.
	Tolerance time.Duration
	// MaxBytes bounds the body. The default of 16 MiB holds an emitter's default batch.
	MaxBytes int64
	// StructuredOnly rejects binary mode, so that all attributes are signed. Give the emitter webhook.mode: structured.
	StructuredOnly bool
}

// Verifier checks the signatures of Penstock's webhooks, and reads their events. It is safe for concurrent use.
// An event can arrive more than once: see docs/guides/receiving.md.
type Verifier struct {
	keys           [][]byte
	tolerance      time.Duration
	maxBytes       int64
	structuredOnly bool
}

var (
	// ErrUnverified is wrapped by every error of Verify.
	ErrUnverified = errors.New("webhook not verified")

	// ErrUnprocessable can be returned by the function passed to Handler, if an event can never be processed.
	ErrUnprocessable = errors.New("unprocessable event")
)

// NewVerifier creates a Verifier. It returns an error if a secret is missing or malformed.
func NewVerifier(cfg VerifierConfig) (*Verifier, error) {
	if len(cfg.Secrets) == 0 {
		return nil, errors.New("client: no webhook secret given")
	}

	v := &Verifier{tolerance: cfg.Tolerance, maxBytes: cfg.MaxBytes, structuredOnly: cfg.StructuredOnly}
	if v.tolerance <= 0 {
		v.tolerance = 5 * time.Minute
	}
	if v.maxBytes <= 0 {
		v.maxBytes = 16 << 20
	}

	for i, secret := range cfg.Secrets {
		encoded := strings.TrimPrefix(strings.TrimSpace(secret), "whsec_")
		key, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(encoded, "="))
		if err != nil || len(key) < 16 {
			return nil, fmt.Errorf("client: webhook secret %d: want whsec_ followed by at least 16 bytes in base64", i+1)
		}
		v.keys = append(v.keys, key)
	}
	return v, nil
}

// Verify checks a request and returns its events. body must be the bytes as received.
func (v *Verifier) Verify(header http.Header, body []byte) ([]Delivery, error) {
	if err := v.check(header, body); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnverified, err)
	}

	events, err := deliveries(header, body, v.structuredOnly)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnverified, err)
	}
	return events, nil
}

// check verifies a webhook request's size, ID, timestamp and signature.
func (v *Verifier) check(header http.Header, body []byte) error {
	if int64(len(body)) > v.maxBytes {
		return fmt.Errorf("the body has more than %d bytes", v.maxBytes)
	}

	// Dots separate the parts of the signed text, so one in the ID would make that text ambiguous.
	id, timestamp := header.Get("Webhook-Id"), header.Get("Webhook-Timestamp")
	if id == "" || strings.Contains(id, ".") {
		return errors.New("webhook-id is missing or has a dot")
	}

	// Accept at most 40 bits, so that the conversion to a time cannot overflow.
	sent, err := strconv.ParseUint(timestamp, 10, 40)
	if err != nil || time.Since(time.Unix(int64(sent), 0)).Abs() > v.tolerance {
		return fmt.Errorf("webhook-timestamp is not within %s of this clock", v.tolerance)
	}

	for _, key := range v.keys {
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte(id + "." + timestamp + "."))
		mac.Write(body)
		want := []byte("v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil)))
		for got := range strings.FieldsSeq(header.Get("Webhook-Signature")) {
			if hmac.Equal([]byte(got), want) {
				return nil
			}
		}
	}
	return errors.New("no signature matches")
}

// Handler calls process for each event of a verified request, in order, and then returns 204. A request that is not
// verified gets 401, and one that is too large 413.
//
// The first error of process ends the request. If it wraps ErrUnprocessable, the response is 422, which makes a dead letter
// of the whole request. Any other error gives 500, and Penstock tries again. The response does not quote the error, so
// process should log it.
func (v *Verifier) Handler(process func(context.Context, Delivery) error) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, v.maxBytes))
		if errors.As(err, new(*http.MaxBytesError)) {
			http.Error(w, fmt.Sprintf("the body has more than %d bytes", v.maxBytes), http.StatusRequestEntityTooLarge)
			return
		}
		if err != nil {
			// Don't respond with 400, which would turn the request into a dead letter.
			http.Error(w, "the body did not arrive", http.StatusRequestTimeout)
			return
		}

		events, err := v.Verify(r.Header, body)
		if err != nil {
			http.Error(w, err.Error(), http.StatusUnauthorized)
			return
		}

		for _, e := range events {
			err := process(r.Context(), e)
			if errors.Is(err, ErrUnprocessable) {
				http.Error(w, ErrUnprocessable.Error(), http.StatusUnprocessableEntity)
				return
			}
			if err != nil {
				http.Error(w, "the event was not processed", http.StatusInternalServerError)
				return
			}
		}

		w.WriteHeader(http.StatusNoContent)
	})
}
