// Package webhook delivers batches over HTTP, signed according to Standard Webhooks. A batch of one event
// uses CloudEvents binary mode. It uses structured mode if the spec says so, if its headers would be too large, or if
// its data is itself a CloudEvent. A batch of several uses batch mode, even if only one event is left to send.
// In plain mode the body is only the data, or always a JSON array of it if the emitter has batches. With batch.events: 1,
// each event of an older batch gets a request of its own, unless the destination deduplicates by batch id.
//
// Each request has these headers, in addition to those of CloudEvents and of the spec:
//
//	webhook-id              the same on every retry, failover, restart and replay; see messageID
//	webhook-timestamp       unix seconds of this attempt
//	webhook-signature       "v1,BASE64" for each secret, one or two, with a space between
//	Penstock-Compaction-Id  the batch's id
//	Penstock-Position       INDEX.ORD of the batch's first event; grows along a lane
//	Penstock-Retry-Window  seconds for which the receiver should remember the ids
//	traceparent, tracestate  sink.Batch.Trace, if there is one
//
// With the scheme of another sender, a request has that sender's signature instead of webhook-signature, and is in plain
// mode. Each attempt is signed anew.
//
// Guarantees:
//   - In binary mode, and in plain mode without fields, the body is the event's data byte for byte. The signature
//     covers exactly the bytes sent.
//   - The webhook-* headers, and those that the spec names, have that spelling on the wire.
//   - Redirects are never followed. With deny_private, only public addresses are dialled, also through a proxy.
//   - A proxy's rejection is a transient failure without a status. It names the proxy, but not its credentials.
//   - Without webhook.classify, a 2xx status is a success, even if reading the response body fails. If the expression fails, or
//     needs a body that could not be read in full, the response is never a success.
//   - A failure reason never contains the URL, a secret or text from the response. The kept part of the response
//     has no secret of the emitter.
//   - Requests to a token server or to STS follow the same rules. If one fails, the attempt has the class auth.
//   - Each attempt uses at most one connection at a time to the destination. It reads up to 64 KiB of a
//     response, or 256 KiB for webhook.classify, and keeps 1 KiB.
//   - Bytes behind a response are dropped, and fail no later attempt.
//   - Host names are resolved again at least once a minute, and after repeated failures.
//
// The package does not retry, and reads no proxy settings from the environment.
package webhook

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/expr"
	"penstock/internal/spec"
	"penstock/internal/vfs"
	"penstock/internal/vnet"
)

// Config configures a Sink.
type Config struct {
	Webhook spec.Webhook
	// Network defaults to vnet.OS.
	Network vnet.Network
	// Proxy is nil for direct connections.
	Proxy *Proxy
	// Concurrency bounds the connections. Default 16.
	Concurrency int
	// BatchEvents is the emitter's batch.events. Above 1, every body in plain mode is an array.
	BatchEvents int
	// IdempotentBy is the emitter's idempotent_by.
	IdempotentBy string
	// AtMostOnce means that a failed attempt loses its events.
	AtMostOnce bool
	// InboundHeaders, if set, returns the channel's current inbound.headers, whose spelling restored headers get.
	InboundHeaders func() []string
	// TakeTurn, if set, waits until webhook.classify may use the CPU. The sink calls end after the evaluation.
	TakeTurn func(context.Context) (end func(), err error)
	// QuoteSuccess makes the result of a success have the start of the response too, for a test.
	QuoteSuccess bool
	// Secrets is required if Webhook has references. Every attempt asks for their current values.
	Secrets Secrets
	// RetryWindow tells the receiver how long to remember ids. It is sent in whole seconds.
	RetryWindow time.Duration
	// AWSNodeRole lets a webhook without an access key sign with the node's own AWS credentials.
	AWSNodeRole bool
	// OnPanic, if set, recovers from panics outside the goroutine of Deliver: while signing in, and on a connection.
	OnPanic sink.OnPanic
}

// Sink is a webhook destination. It is safe for concurrent use.
type Sink struct {
	spec    spec.Webhook
	batches bool // the emitter may close batches of several events
	splits  bool // each event of a batch gets a request of its own
	secrets Secrets
	timeout time.Duration
	pool    *pool
	window  []string // the value of HeaderRetryWindow, shared by all requests

	// headerNames are those of webhook.headers, sorted. Of two spellings of one name, the later one counts, as in spellings.
	headerNames    []string
	spellings      spellings
	inboundHeaders func() []string // may be nil

	classifier   *expr.Classifier // nil without webhook.classify
	takeTurn     func(context.Context) (end func(), err error)
	quoteSuccess bool

	signIn      signIn // nil without oauth2 or aws
	credentials credentialCache
}

const defaultTimeout = 15 * time.Second

// New validates cfg. It does not connect to the destination or read any secret.
func New(cfg Config) (*Sink, error) {
	u, err := url.Parse(cfg.Webhook.URL)
	if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Host == "" {
		return nil, errors.New("webhook: url must be absolute, with http or https")
	}
	if len(cfg.Webhook.Secrets) > 2 {
		return nil, errors.New("webhook: at most two secrets")
	}

	s := &Sink{
		spec:         cfg.Webhook,
		secrets:      cfg.Secrets,
		timeout:      cfg.Webhook.Timeout.Duration(),
		takeTurn:     cfg.TakeTurn,
		quoteSuccess: cfg.QuoteSuccess,

		headerNames:    slices.Sorted(maps.Keys(cfg.Webhook.Headers)),
		spellings:      spellingsOf(&cfg.Webhook),
		inboundHeaders: cfg.InboundHeaders,
	}
	if cfg.Webhook.Classify != "" {
		if s.classifier, err = expr.CompileClassifier(cfg.Webhook.Classify); err != nil {
			return nil, fmt.Errorf("webhook: classify: %w", err)
		}
	}

	s.batches = cfg.BatchEvents > 1
	s.splits = cfg.splitsBatches()
	s.window = []string{strconv.FormatInt(int64(cfg.RetryWindow/time.Second), 10)}
	if s.timeout <= 0 {
		s.timeout = defaultTimeout
	}

	s.credentials.onPanic = cfg.OnPanic
	s.credentials.Timeout = s.timeout
	s.credentials.TimeoutCause = errTimeout
	if err := s.prepareSignIn(cfg); err != nil {
		return nil, fmt.Errorf("webhook: %w", err)
	}

	cfg.Proxy = cfg.Proxy.forHost(u.Hostname())
	s.pool = newPool(cfg, s.timeout)
	return s, nil
}

// Deliver makes one attempt.
func (s *Sink) Deliver(ctx context.Context, b *sink.Batch) sink.Result {
	if b.Several() && s.splits {
		return s.deliverEach(ctx, b)
	}
	return s.send(ctx, b, time.Now().Add(s.timeout))
}

// splitsBatches reports whether a batch of several events is sent event by event.
func (c *Config) splitsBatches() bool {
	// These requests have no form for a batch. In plain mode, nothing would tell the destination that an array is one.
	if c.Webhook.SingleEventKey() != "" || (c.Webhook.SendsPlainData() && c.BatchEvents <= 1) {
		return true
	}

	// A destination that deduplicates by batch id would process the events again if it has already stored their batch.
	return c.BatchEvents == 1 && c.IdempotentBy != spec.ByBatchID
}

// send makes one request, whose response must arrive by the deadline.
func (s *Sink) send(attemptCtx context.Context, b *sink.Batch, deadline time.Time) sink.Result {
	ctx, cancel := context.WithDeadlineCause(attemptCtx, deadline, errTimeout)
	defer cancel()

	t, err := s.resolve(ctx)
	if err != nil {
		return withoutCredentials(err)
	}

	several := newBody()
	defer several.release()
	req, fail := t.request(ctx, b, several)
	if fail != nil {
		return *fail
	}

	if s.signIn != nil {
		if t, err = s.authorize(ctx, t, req); err != nil {
			return withoutCredentials(err)
		}
	}
	askForUncompressed(req.Header)
	s.spell(req.Header, b)
	req = preventResend(req)

	connections := s.pool.dialer.connections.Load()

	// Unlike http.Client, a round trip never follows a redirect.
	resp, err := s.pool.dialer.proxy.roundTrip(t.transport, req)
	if err != nil {
		s.pool.noteAttempt(true)
		s.pool.closeIdle()         // the other connections may be dead too
		if vfs.NoDescriptor(err) { // for a connection, so nothing was sent
			return sink.NoDescriptor
		}

		timedOut := errors.Is(context.Cause(ctx), errTimeout)
		return sink.Result{
			Class:   delivery.ClassTransient,
			Reason:  s.networkReason(ctx, err),
			Body:    t.scrub(tlsFault(err)),
			Stalled: timedOut && s.pool.dialer.connections.Load() > connections,
		}
	}

	response, content := s.readResponse(resp, cancel)
	result := s.judge(attemptCtx, &t, response)
	if result.Status != 0 {
		result.Content = content
	}

	// After repeated failures the pool connects anew, in case the destination has moved. These responses show that it has not.
	rightServer := result.OK || result.Class == delivery.ClassRateLimited || isSuccess(resp.StatusCode)
	s.pool.noteAttempt(!rightServer)
	return result
}

// Close closes idle connections, and ends a request for a token.
func (s *Sink) Close() error {
	s.credentials.Close()
	s.pool.closeIdle()
	return nil
}

var errTimeout = errors.New("timeout")

// networkReason describes a failed request. Viewers can read the reason but must not see payloads. So only
// known kinds of errors keep their text: net/http quotes malformed responses, which may echo the request.
func (s *Sink) networkReason(ctx context.Context, err error) string {
	if errors.Is(err, sink.ErrPanicked) {
		return sink.ErrPanicked.Error()
	}
	if rejected, ok := errors.AsType[*proxyError](err); ok {
		return rejected.Error()
	}

	// Read the cause only once, because the deadline may pass at any moment.
	cause := context.Cause(ctx)
	if errors.Is(cause, errTimeout) {
		return fmt.Sprintf("no response within %s", s.timeout)
	}

	var network *net.OpError
	switch {
	case cause != nil:
		return cause.Error()
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return "connection closed before a response"
	case errors.As(err, &network):
		return network.Error()
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return "tls: the destination's certificate is signed by an unknown authority"
	case errors.As(err, new(x509.HostnameError)):
		return "tls: the destination's certificate is not valid for its host name"
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return "tls: the destination's certificate has expired, or is invalid"
	case errors.As(err, new(tls.RecordHeaderError)):
		return "tls: the destination does not speak TLS"
	case tlsFault(err) != "":
		return "tls: the handshake failed"
	case os.IsTimeout(err):
		return "the connection timed out"
	}
	return "the destination did not send a valid HTTP response"
}

// tlsFault returns what an error of TLS adds to its reason, or "". It may quote the destination's certificate.
func tlsFault(err error) string {
	if !strings.HasPrefix(err.Error(), "tls: ") {
		return ""
	}
	if errors.As(err, new(x509.UnknownAuthorityError)) { // the reason says all of it
		return ""
	}
	if invalid, ok := errors.AsType[*tls.CertificateVerificationError](err); ok { // the reason has said the rest
		return strings.TrimPrefix(invalid.Err.Error(), "x509: ")
	}
	return err.Error()
}
