package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/google/uuid"

	"penstock/client/apitype"
	"penstock/emit"
	"penstock/event"
	"penstock/internal/limit/cores"
	"penstock/internal/limit/unauthenticated"
	"penstock/node/access"
	"penstock/node/diagnose"
	"penstock/node/dispatch/queue"
	"penstock/node/ingest"
	"penstock/node/sqs"
)

// SQSConfig describes the SQS port.
type SQSConfig struct {
	// URL begins the URLs of queues. If it is empty, each request gets its own scheme and host.
	URL string
	// Evictable says whether a full listener may close the request's connection, and whose connection it is.
	Evictable func(ctx context.Context, client string, may bool)
}

// queueAPI is what the SQS port needs beyond the checks of the HTTP port. Creating, purging and redriving a queue use
// the handlers of the equivalent routes.
type queueAPI struct {
	queues       *queue.Service
	traceReceive func(channel, emitter string, r emit.Received) event.Trace

	channels channelAPI
	emitters emitterAPI
	jobs     jobAPI
}

// sqsPort serves the SQS port with the roles, limits, audit trail and drain of the HTTP port. Package sqs has the
// protocol, and sqsCall is its engine.
type sqsPort struct {
	*API
	queueAPI
	SQSConfig
	uploads  uploads
	unread   unreadResponses
	verifier sqs.Verifier

	// lastSends maps the id of each access key that has sent messages to its lastSend. The port reads no body for an
	// unknown key, so this is its only way to tell which channel a revoked key was sending to.
	lastSends sync.Map
}

type lastSend struct{ actor, channel string }

// noteSend records the channel that this access key sends to. It stores only changes, because a store takes a lock that all
// sends with the same key would contend for.
func (c *sqsCall) noteSend() {
	send := lastSend{c.actor.Name, c.channel}
	if last, ok := c.lastSends.Load(c.keyID); !ok || last.(lastSend) != send {
		c.lastSends.Store(c.keyID, send)
	}
}

// SQS returns the handler of the SQS port.
func (a *API) SQS(cfg SQSConfig) http.Handler {
	return &sqsPort{
		API:       a,
		queueAPI:  a.forSQS,
		SQSConfig: cfg,
		unread:    unreadResponses{byCaller: map[string]int64{}},
		verifier:  sqs.NewVerifier(),
	}
}

// sqsCall is one request to the port. It implements sqs.Engine.
type sqsCall struct {
	*sqsPort
	w             http.ResponseWriter
	r             *http.Request
	id            string
	actor         access.Actor
	keyID         string         // as the request claims it; empty on an open node
	channel       string         // of a send, for the count of rejections
	send          ingest.Request // zero until Queue has admitted a send
	responseBytes int64          // counted in unread
}

// ServeHTTP responds to every request that it has begun, also during a drain. A load balancer gets the probes of the
// HTTP port.
func (p *sqsPort) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodPost && (r.URL.Path == "/healthz" || r.URL.Path == "/readyz") {
		p.API.ServeHTTP(w, r)
		return
	}

	p.drain.handlerBegins()
	defer p.drain.handlerEnds()
	defer p.recovered(w, r)

	start := time.Now()
	c := &sqsCall{sqsPort: p, w: w, r: r, id: uuid.NewString()}
	defer func() { p.unread.add(c.actor.Name, -c.responseBytes) }()

	var response sqs.Response
	if p.drain.enter() {
		response = c.serve()
	} else {
		response.Err = errShuttingDown
	}
	status := c.write(response)

	route := "SQS " + cmp.Or(response.Action, "other")
	took := time.Since(start)
	p.metrics.responded(route, status, took)
	p.logResponse(r, route, status, took)
}

var errShuttingDown = errors.New("this node is shutting down; try another node")

// errUnsignedGet rejects an unsigned GET. On this port a GET can change state, and anything that follows a link sends one,
// whether or not it is a browser.
var errUnsignedGet = fmt.Errorf("%w: send the action with POST, or sign the request with any key", access.ErrForbidden)

// serve authenticates an SQS request and performs its action.
func (c *sqsCall) serve() sqs.Response {
	defer c.drain.leave()

	// The connection may be evicted until the caller is authenticated.
	c.Evictable(c.r.Context(), "", true)
	q, err := c.authenticate()
	if err != nil {
		closeUnread(c.w, c.r)
		return sqs.Response{Err: err}
	}
	c.Evictable(c.r.Context(), c.actor.Name, false)

	q.Caller = c.actor.Name
	q.Endpoint = c.URL
	if c.URL == "" {
		q.Endpoint = "http://" + c.r.Host
		if c.r.TLS != nil {
			q.Endpoint = "https://" + c.r.Host
		}
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(c.r.Context()), c.timeout())
	defer cancel()
	ctx = cores.Begin(ctx, c.cores, c.actor.Name)
	defer cores.Leave(ctx)
	defer c.send.Leave()

	response := sqs.Response{Action: q.Action}
	response.Result, response.Err = q.Do(ctx, c)
	return response
}

// authenticate sets the actor, and then decodes the request. It reads no body for an unknown key.
func (c *sqsCall) authenticate() (q *sqs.Request, err error) {
	signature, signatureErr := sqs.ParseSignature(c.r)
	var body []byte
	release := func() {}
	defer func() { release() }()

	switch {
	case !c.access.Enabled() && signatureErr != nil && c.r.Method == http.MethodGet:
		err = errUnsignedGet
	case !c.access.Enabled():
		if c.actor, err = c.access.Identify(c.r); err == nil {
			unauthenticated.MarkAuthenticated(c.r.Context())
			body, release, err = c.readBody()
		}
	case signatureErr != nil:
		err = signatureErr
	default:
		c.keyID = signature.KeyID
		c.actor, err = c.access.IdentifyKey(c.r, signature.KeyID, func(secret string) (err error) {
			if body, release, err = c.readBody(); err != nil {
				return err
			}
			return c.verifier.Verify(signature, secret, c.r, body, time.Now())
		})
	}
	if err != nil {
		return nil, c.unauthenticated(err)
	}

	unauthenticated.MarkAuthenticated(c.r.Context())
	if len(body) > smallRequest {
		c.uploads.noteVerified(unauthenticated.Address(c.r.RemoteAddr))
	}

	if q, err = c.decode(body); err != nil {
		return nil, err
	}
	if err := signature.Covers(q.Action); err != nil {
		return nil, c.unauthenticated(err)
	}

	q.Region = signature.Region
	return q, nil
}

// decode parses a large body on a reserved core. Only a send can be that large, so the caller's quota applies first.
func (c *sqsCall) decode(body []byte) (*sqs.Request, error) {
	ctx := context.Background()
	producer := ingest.Producer{Actor: c.actor, Access: c.access}
	large := len(body) > cores.Free
	if large {
		if over := c.access.Charge(c.actor, 0, 0); over != nil {
			return nil, c.rejectUnparsed(producer, 0, reasonQuota, quotaError(over))
		}

		var leave func()
		ctx, leave = c.withCore()
		defer leave()
		if err := cores.Step(ctx); err != nil {
			return nil, c.noCore(err)
		}
	}

	q, err := sqs.Decode(c.r, body)
	if err != nil && (large || sqs.KindOf(err) == sqs.InvalidValue) { // an unknown action carries no messages
		cores.Wasted(ctx)
		return nil, c.rejectUnparsed(producer, len(body), apitype.KindBadRequest, err)
	}
	return q, err
}

// rejectUnparsed counts and charges a request whose queue is not known, and returns err.
func (c *sqsCall) rejectUnparsed(p ingest.Producer, bodyBytes int, reason string, err error) error {
	c.ingester.RejectUnparsed(p, bodyBytes)
	c.metrics.rejections.count(rejection{reason: reason})
	return err
}

// unauthenticated counts a failed authentication, and converts its error for the client.
func (c *sqsCall) unauthenticated(err error) error {
	reason := apitype.KindUnauthorized
	switch {
	case errors.Is(err, access.ErrExpired):
		reason = diagnose.ReasonExpired
		err = sqs.ExpiredKey.Errorf("%v", err)
	case errors.Is(err, access.ErrForbidden):
		return c.denied(err)
	case errors.Is(err, access.ErrUnknown):
		err = sqs.UnknownKey.Errorf("this node's token file has no such access key")
	}

	if k := sqs.KindOf(err); k == sqs.ExpiredKey || (k.Status == http.StatusForbidden && k != sqs.Throttled) {
		c.metrics.rejections.count(rejection{reason: apitype.KindUnauthorized})
		if last, ok := c.lastSends.Load(c.keyID); ok {
			c.diagnosis.NoteRejection(diagnose.Rejection{
				Channel: last.(lastSend).channel,
				Reason:  reason,
				Caller:  "the access key " + last.(lastSend).actor + " at " + unauthenticated.Address(c.r.RemoteAddr),
			})
		}
	}
	return err
}

// withCore returns a context for parsing or encoding a large text. It holds no core before cores.Step.
func (c *sqsCall) withCore() (_ context.Context, leave func()) {
	ctx, cancel := context.WithTimeout(context.Background(), c.timeout())
	ctx = cores.Begin(ctx, c.cores, c.actor.Name)
	cores.Exempt(ctx)
	return ctx, func() {
		cores.Leave(ctx)
		cancel()
	}
}

// smallRequest is the size of a body that only the number of connections limits.
const smallRequest = 16 << 10

// readBody returns the body, which is valid until release. The caller must call that also after an error.
func (c *sqsCall) readBody() (body []byte, release func(), err error) {
	release = func() {}
	if !hasBody(c.r) {
		return nil, release, nil
	}

	paced := &pacedBody{
		ReadCloser: c.r.Body,
		drain:      &c.drain,
		rc:         http.NewResponseController(c.w),
		begun:      time.Now(),
		timeout:    c.timeout(),
	}
	defer paced.begin()()

	if n := c.r.ContentLength; 0 < n && n <= smallRequest {
		body = make([]byte, n)
		_, err = io.ReadFull(paced, body)
	} else {
		body, release, err = c.readLargeBody(paced)
	}
	if err != nil {
		return nil, release, c.uploadError(err)
	}
	return body, release, nil
}

// readLargeBody reads a body into reserved memory, and evicts stalled uploads if there is not enough.
func (c *sqsCall) readLargeBody(from io.Reader) (body []byte, release func(), err error) {
	ctx, cancel := context.WithTimeout(c.r.Context(), c.timeout())
	defer cancel()

	address := unauthenticated.Address(c.r.RemoteAddr)
	upload := c.uploads.newUpload(ctx, cancel, c.w, address)
	reservation, ok := c.ingester.Unverified.EnterEvicting(address, func() bool { return upload.freeCapacity(ctx) })
	if !ok {
		return nil, func() {}, ingest.ErrNoCapacity
	}
	release = func() {
		reservation.Leave()
		close(upload.left)
	}

	err = upload.read(func() (err error) {
		limits := event.Limits{EventBytes: sqs.MaxRequestBytes, BodyBytes: sqs.MaxRequestBytes}
		body, err = event.ReadRaw(uploadBody{reservation.Body(ctx, from), ctx, upload}, limits)
		return err
	})
	return body, release, err
}
