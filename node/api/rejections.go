package api

import (
	"fmt"
	"maps"
	"net/http"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/internal/limit/unauthenticated"
	"penstock/internal/spec"
	"penstock/node/access"
	"penstock/node/diagnose"
)

// senders says from whom a route takes events. The zero value is a route that takes none.
type senders uint8

const (
	fromProducers senders = iota + 1
	fromWebhooks
)

// reasonChallenge marks a request with events but without a credential. Many programs send their password only after a 401.
const reasonChallenge = "challenge"

// reasonQuota marks a request of a producer that is over its quota.
const reasonQuota = "quota"

// unknownChannel is the label for a producer's request to a channel that does not exist. It is not a valid name.
const unknownChannel = "(unknown)"

// noteRejection counts the problem in the request's response, if any. It logs the rejections of a channel, so
// that an operator can find the sender. The log gets no detail, because a detail may quote the payload.
func (a *API) noteRejection(w http.ResponseWriter, q *http.Request, r route, c *caller) {
	recorder := recorderOf(w)
	if recorder == nil {
		return
	}
	if recorder.problem == nil {
		if r.takes != 0 {
			a.diagnosis.NoteSender(q.RemoteAddr, c.channel)
		}
		return
	}

	key := rejection{reason: reasonOf(recorder.problem, q, r.takes)}
	switch {
	case key.reason == "":
		return
	case key.reason == apitype.KindNoSuchChannel:
		key.channel = unknownChannel
	case r.takes != 0 && a.metrics.rejections.exists(c.channel):
		key.channel = c.channel
	}

	// A hold has a finding of its own, and its rejections say nothing about the channel or its senders.
	if key.channel != "" && recorder.problem.kind() != apitype.KindClusterHeld {
		a.tellDiagnosis(q, c, key.reason, recorder.problem)
	}

	shouldLog := a.metrics.rejections.count(key)
	if shouldLog && key.channel != "" && key.reason != reasonChallenge {
		a.logger.Info("events rejected; the next such line comes in a minute at the earliest", "channel", key.channel, "reason", key.reason,
			"status", recorder.problem.Status, "actor", c.Name, "remote", q.RemoteAddr, "request", q.Header.Get(requestHeader),
			"path", fmt.Sprintf("%.128s", q.URL.EscapedPath())) // the path reveals the name of an unknown channel
	}
}

// tellDiagnosis reports a rejected request with events to the diagnosis service.
func (a *API) tellDiagnosis(q *http.Request, c *caller, reason string, p *problem) {
	if !spec.ValidName(c.channel) {
		return
	}

	r := diagnose.Rejection{Channel: c.channel, Reason: reason, Caller: senderName(c.Actor, q)}
	_, revoked := c.Revoked()
	_, expired := c.Expired()
	switch {
	case p.fault == faultNoSpace:
		r.Reason = diagnose.ReasonFull
		r.Limit = p.Detail
		r.StorageFull = p.Status == http.StatusInsufficientStorage
		r.Authenticated = true // the limit is reached, no matter who ran into it
	case revoked:
		r.Reason = diagnose.ReasonRevoked
	case expired:
		r.Reason = diagnose.ReasonExpired
	case !c.need.Public():
		// An open node rejects only requests from the page of another site.
		r.Authenticated = c.Known() || (!a.access.Enabled() && p.Status != http.StatusForbidden)
	}

	a.diagnosis.NoteRejection(r)
}

// noteReusedIDs reports a request that gets 200 although it has conflicts. One that gets 422 is reported by
// noteRejection instead. With id_from, the channel has declared such events to be the same.
func (a ingestAPI) noteReusedIDs(q *http.Request, channel *spec.Channel, result *apitype.SendResult) {
	if result.Conflicts == 0 || len(channel.IDFrom) > 0 {
		return
	}

	r := diagnose.Rejection{
		Channel:       channel.Name,
		Reason:        diagnose.ReasonReusedID,
		Authenticated: true,
		Caller:        senderName(callerOf(q.Context()).Actor, q),
		Events:        uint64(result.Conflicts),
	}
	if len(result.Conflicting) > 0 {
		first := result.Conflicting[0].DuplicateOf
		r.Original = event.Position{Index: first.Index, Ordinal: first.Ordinal}
	}
	a.diagnosis.NoteRejection(r)
}

// senderName names the sender of a request in a finding.
func senderName(actor access.Actor, q *http.Request) string {
	address := unauthenticated.Address(q.RemoteAddr)
	if name, revoked := actor.Revoked(); revoked {
		return "the token " + name + " at " + address
	}
	if name, expired := actor.Expired(); expired {
		return "the token " + name + " at " + address
	}
	if actor.Known() {
		return actor.Name + " at " + address
	}
	return address
}

// reasonOf returns the label for a problem, or "" if the problem does not count as a rejection.
func reasonOf(p *problem, q *http.Request, takes senders) string {
	if takes == fromWebhooks {
		return webhookReasonOf(p)
	}

	// A failure to sign in counts on every route. A request without a credential may only be waiting for the challenge.
	kind := p.kind()
	lacksCredential := takes == fromProducers && kind == apitype.KindUnauthorized && !hasCredential(q)
	switch {
	case p.fault == faultNoPassword, lacksCredential:
		return reasonChallenge
	case kind == apitype.KindUnauthorized, kind == apitype.KindForbidden:
		return kind
	case p.fault == faultUnverified:
		return "unverified"
	}

	// Any other problem counts only if it has certainly kept a producer's events out.
	if takes != fromProducers || p.Committed == "unknown" {
		return ""
	}

	switch {
	case kind == apitype.KindQuota:
		return reasonQuota
	case p.fault == faultUpload:
		return "upload"
	}
	return kind
}

// webhookReasonOf is reasonOf for an inbound webhook.
func webhookReasonOf(p *problem) string {
	switch kind := p.kind(); {
	case kind == apitype.KindNoSuchChannel:
		return "" // Anybody can make up a path, so this says nothing about a real sender.
	case p.fault == faultNoPassword:
		return reasonChallenge // This is a 401 too, but the sender will try again with its password.
	case kind == apitype.KindUnauthorized:
		return "signature"
	}
	return "inbound"
}

func hasCredential(q *http.Request) bool {
	return q.Header.Get("Authorization") != "" || (q.TLS != nil && len(q.TLS.VerifiedChains) > 0)
}

// recorderOf returns the statusRecorder below a writer, or nil.
func recorderOf(w http.ResponseWriter) *statusRecorder {
	for {
		switch outer := w.(type) {
		case *statusRecorder:
			return outer
		case interface{ Unwrap() http.ResponseWriter }:
			w = outer.Unwrap()
		default:
			return nil
		}
	}
}

// rejections counts rejected requests. Only an existing channel has series, so an unauthenticated caller cannot add any.
// It is safe for concurrent use.
type rejections struct {
	exists func(channel string) bool

	mu  sync.Mutex
	all map[rejection]tally
}

type rejection struct{ channel, reason string }

// tally counts the rejections for one channel and reason, and remembers when one of them was last logged.
type tally struct {
	count  float64
	logged time.Time
}

var rejectionsDesc = prometheus.NewDesc("penstock_node_rejected_requests_total",
	"Rejected requests. Only requests with events have a channel. docs/reference/metrics.md lists the reasons.",
	[]string{"channel", "reason"}, nil)

// newRejections begins with some series at 0, so that a node has the metric before its first rejection.
func newRejections(exists func(channel string) bool) *rejections {
	r := &rejections{exists: exists, all: map[rejection]tally{}}
	for _, reason := range []string{"unauthorized", "forbidden", reasonQuota, "unverified", "signature", "inbound"} {
		r.all[rejection{reason: reason}] = tally{}
	}
	return r
}

// count adds one rejection, and reports whether to log it, which is at most once a minute for each key.
func (r *rejections) count(key rejection) (log bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	t := r.all[key]
	if log = time.Since(t.logged) >= time.Minute; log {
		t.logged = time.Now()
	}
	t.count++
	r.all[key] = t
	return log
}

// Describe implements prometheus.Collector.
func (r *rejections) Describe(to chan<- *prometheus.Desc) { to <- rejectionsDesc }

// Collect implements prometheus.Collector. It forgets deleted channels.
func (r *rejections) Collect(to chan<- prometheus.Metric) {
	r.mu.Lock()
	all := maps.Clone(r.all)
	r.mu.Unlock()

	for key, t := range all {
		if key.channel == "" || key.channel == unknownChannel || r.exists(key.channel) {
			to <- prometheus.MustNewConstMetric(rejectionsDesc, prometheus.CounterValue, t.count, key.channel, key.reason)
			continue
		}

		r.mu.Lock()
		delete(r.all, key)
		r.mu.Unlock()
	}
}
