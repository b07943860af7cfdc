package spec

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// The values of idempotent_by: the id by which a destination recognises duplicates.
const (
	ByEventID = "event-id"
	ByBatchID = "compaction-id"
	ByNone    = "none"
)

// The defaults. docs/reference/limits.md lists them.
const (
	defaultType        = "penstock.event"
	defaultKeep        = Duration(72 * time.Hour)
	defaultWindow      = Duration(10 * time.Minute)
	defaultConcurrency = 16
	defaultDirectory   = "out"
	defaultTimeout     = Duration(15 * time.Second)
	defaultMaxRetries  = 5
	defaultTTL         = Duration(30 * time.Minute)

	defaultBatchBytes = Size(8 << 20)
)

// defaultWebhookTTL covers an outage of three days, and the time to notice its end and catch up.
const defaultWebhookTTL = Duration(75 * time.Hour)

func defaultBackoff() Backoff {
	return Backoff{Min: Duration(time.Second), Max: Duration(5 * time.Minute), Jitter: 0.2}
}

// leftOut marks batch.bytes as not set while a document is decoded.
const leftOut = Size(-1)

// bound sets the default for batch.bytes. A batch of several events gets a size limit, because the owner
// holds all of it in memory. Stored specs always have the field, so they are not affected.
func (c *Batch) bound(kind string) {
	switch {
	case c.Bytes != leftOut:
	case c.Events > 1 || kind == KindFile:
		c.Bytes = defaultBatchBytes
	default:
		c.Bytes = 0
	}
}

// windowLeftOut marks dedup.window as not set while a document is decoded.
const windowLeftOut = Duration(math.MinInt64)

// settleWindow sets the default for dedup.window. Stored specs always have the field, so they are not affected.
func (c *Channel) settleWindow() {
	if c.Dedup.Window == windowLeftOut {
		c.Dedup.Window = c.defaultWindow()
	}
}

// defaultWindow covers the last retry of an inbound webhook, and a replay of that retry.
func (c *Channel) defaultWindow() Duration {
	if c.Inbound == nil {
		return defaultWindow
	}
	return max(defaultWindow, c.Inbound.SignatureScheme().retriesFor+c.Inbound.replayableFor())
}

// defaultOnFull prefers forgetting old ids to rejecting events, unless that would break exactly-once.
func defaultOnFull(s Semantics) string {
	if s == ExactlyOnce {
		return OnFullReject
	}
	return OnFullShorten
}

// presetChannel returns the defaults. A document is decoded over them, so an explicit zero stays zero.
func presetChannel() Channel {
	return Channel{
		OnKeyFailure: "park",
		Dedup:        Dedup{Window: windowLeftOut},
		OnInvalid:    "reject",
		Retention:    Retention{Keep: defaultKeep},
		complete:     true,
	}
}

// presetEmitter is the same for an emitter of that kind.
func presetEmitter(kind string) Emitter {
	k := kindNamed(kind)
	e := Emitter{
		Start: "latest", IdempotentBy: cmp.Or(k.idempotentBy, ByEventID), Batch: cmp.Or(k.batch, Batch{Events: 1}),
		Retry:      Retry{TTL: cmp.Or(k.ttl, defaultTTL), Backoff: defaultBackoff()},
		DeadLetter: DeadLetter{MaxRetries: defaultMaxRetries}, complete: true,
	}
	if k.attempts > 0 {
		e.Retry.TTL = 0
		e.Retry.MaxAttempts = k.attempts
		e.DeadLetter = DeadLetter{}
	}
	e.presetKind(kind)
	return e
}

func (e *Emitter) presetKind(kind string) {
	if k := kindNamed(kind); k.preset != nil && !k.hasSection(e) {
		k.preset(e)
	}
}

// ApplyDefaults replaces zero fields by their defaults in a channel built in Go. It does not change a channel
// from ParseYAML or ParseJSON.
func (c *Channel) ApplyDefaults() {
	if !c.complete {
		c.fill()
	}
	c.complete = true
	for i := range c.Emitters {
		e := &c.Emitters[i]
		if !e.complete {
			e.fill()
		}
		e.complete = true
	}
	c.normalize()
}

// normalize sets the defaults that depend on other fields, and gives empty lists and maps a single form.
func (c *Channel) normalize() {
	orElse(&c.Source, "/channels/"+c.Name)
	orElse(&c.Type, defaultType)
	orElse(&c.Dedup.OnFull, defaultOnFull(c.Semantics))
	if c.Order == OrderKey {
		orElse(&c.OnMissingKey, MissingKeyReject)
	}
	c.Types = orNil(c.Types)
	c.IDFrom = orNil(c.IDFrom)
	c.KeyFrom = orNil(c.KeyFrom)
	c.normalizeSources()
	if len(c.Schemas) == 0 {
		c.Schemas = nil
	}
	if c.Emitters == nil {
		c.Emitters = []Emitter{}
	}
	for i := range c.Emitters {
		e := &c.Emitters[i]
		e.presetKind(e.Kind)
		if c.Order == OrderTotal {
			orElse(&e.Concurrency, 1)
		}
		orElse(&e.Concurrency, defaultConcurrency)
		if e.Plugin != nil {
			e.Plugin.normalize()
		}
		if e.Queue != nil {
			orElse(&e.Queue.Name, e.Name)
			orElse(&e.Queue.Body, BodyEvent)
		}
		e.AcceptWarnings = orNil(e.AcceptWarnings)
		if w := e.Webhook; w != nil {
			w.OAuth2 = w.OAuth2.normalized()
			w.Secrets = orNil(w.Secrets)
			if len(w.Headers) == 0 {
				w.Headers = nil
			}
			if len(w.HeaderFrom) == 0 {
				w.HeaderFrom = nil
			}
			if len(w.Fields) == 0 {
				w.Fields = nil
			}
		}
	}
}

func (c *Channel) fill() {
	d := presetChannel()
	orElse(&c.OnKeyFailure, d.OnKeyFailure)
	orElse(&c.OnInvalid, d.OnInvalid)
	orElse(&c.Dedup.Window, c.defaultWindow())
	orElse(&c.Retention.Keep, d.Retention.Keep)
}

func (e *Emitter) fill() {
	d := presetEmitter(e.Kind)
	orElse(&e.Start, d.Start)
	orElse(&e.IdempotentBy, d.IdempotentBy)
	orElse(&e.Batch, d.Batch)
	orElse(&e.Batch.Events, d.Batch.Events)
	if e.Retry.TTL == 0 && e.Retry.MaxAttempts == 0 {
		e.Retry.TTL, e.Retry.MaxAttempts = d.Retry.TTL, d.Retry.MaxAttempts
	}
	orElse(&e.Retry.Backoff, d.Retry.Backoff)
	orElse(&e.Retry.Backoff.Min, d.Retry.Backoff.Min)
	orElse(&e.Retry.Backoff.Max, max(d.Retry.Backoff.Max, e.Retry.Backoff.Min))
	orElse(&e.DeadLetter.MaxRetries, d.DeadLetter.MaxRetries)
	if e.Webhook != nil {
		orElse(&e.Webhook.Timeout, defaultTimeout)
	}
	if e.File != nil {
		orElse(&e.File.Directory, defaultDirectory)
	}
}

func orElse[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

func orNil[T any](s []T) []T {
	if len(s) == 0 {
		return nil
	}
	return s
}

// clone copies c deeply enough that ApplyDefaults on the copy does not change c.
func (c *Channel) clone() Channel {
	out := *c
	out.Sources = slices.Clone(c.Sources)
	out.Emitters = slices.Clone(c.Emitters)
	for i := range out.Emitters {
		e := &out.Emitters[i]
		if e.Plugin != nil {
			e.Plugin = new(*e.Plugin)
		}
		if e.Queue != nil {
			e.Queue = new(*e.Queue)
		}
		if e.Webhook != nil {
			w := *e.Webhook
			e.Webhook = &w
		}
		if e.File != nil {
			f := *e.File
			e.File = &f
		}
	}
	return out
}
