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

// DefaultType is the type of an event that has none, unless its channel names another.
const DefaultType = "penstock.event"

// The other defaults. docs/reference/channels.md lists them.
const (
	defaultKeep        = Duration(72 * time.Hour)
	defaultWindow      = Duration(10 * time.Minute)
	defaultConcurrency = 16
	defaultDirectory   = "out"
	defaultTimeout     = Duration(15 * time.Second)
	defaultMaxRetries  = 5

	defaultBatchBytes = Size(8 << 20)
)

// defaultTTL covers an outage of three days, and the time to notice its end and catch up.
const defaultTTL = Duration(75 * time.Hour)

func defaultBackoff() Backoff {
	return Backoff{Min: Duration(time.Second), Max: Duration(5 * time.Minute), Jitter: 0.2}
}

// bytesUnset marks batch.bytes as not set while a document is decoded.
const bytesUnset = Size(-1)

// setDefaultBytes sets the default for batch.bytes. A batch of several events gets a size limit, because the owner holds
// all of it in memory. Stored specs always have the field, so they are not affected.
func (c *Batch) setDefaultBytes(kind string) {
	switch {
	case c.Bytes != bytesUnset:
	case c.Events > 1 || kind == KindFile:
		c.Bytes = defaultBatchBytes
	default:
		c.Bytes = 0
	}
}

// windowUnset marks dedup.window as not set while a document is decoded.
const windowUnset = Duration(math.MinInt64)

// setDefaultWindow sets the default for dedup.window. Stored specs always have the field, so they are not affected.
func (c *Channel) setDefaultWindow() {
	if c.Dedup.Window == windowUnset {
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
		Dedup:        Dedup{Window: windowUnset},
		OnInvalid:    "reject",
		Retention:    Retention{Keep: defaultKeep},
		complete:     true,
	}
}

// presetEmitter returns the defaults for an emitter of the given kind.
func presetEmitter(kind string) Emitter {
	k := kindNamed(kind)
	e := Emitter{
		Start:        "latest",
		IdempotentBy: cmp.Or(k.idempotentBy, ByEventID),
		Batch:        cmp.Or(k.batch, Batch{Events: 1}),
		Retry:        Retry{TTL: defaultTTL, Backoff: defaultBackoff()},
		DeadLetter:   DeadLetter{MaxRetries: defaultMaxRetries},
		complete:     true,
	}
	if k.attempts > 0 {
		e.Retry.TTL = 0
		e.Retry.MaxAttempts = k.attempts
		e.DeadLetter = DeadLetter{}
	}
	e.presetKind(kind)
	return e
}

// presetKind creates the section of the emitter's kind with its defaults, unless the emitter has it already.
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
	setDefault(&c.Source, "/channels/"+c.Name)
	setDefault(&c.Type, DefaultType)
	setDefault(&c.Dedup.OnFull, defaultOnFull(c.Semantics))
	if c.Order == OrderKey {
		setDefault(&c.OnMissingKey, MissingKeyReject)
	}

	c.AcceptWarnings = nilIfEmpty(c.AcceptWarnings)
	c.Types = nilIfEmpty(c.Types)
	c.IDFrom = nilIfEmpty(c.IDFrom)
	c.KeyFrom = nilIfEmpty(c.KeyFrom)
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
			setDefault(&e.Concurrency, 1)
		}
		setDefault(&e.Concurrency, defaultConcurrency)

		if e.Plugin != nil {
			e.Plugin.normalize()
		}
		if e.Queue != nil {
			setDefault(&e.Queue.Name, e.Name)
			setDefault(&e.Queue.Body, BodyEvent)
		}

		e.AcceptWarnings = nilIfEmpty(e.AcceptWarnings)
		if w := e.Webhook; w != nil {
			w.OAuth2 = w.OAuth2.normalized()
			w.Secrets = nilIfEmpty(w.Secrets)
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

// fill replaces the channel's zero fields by their defaults.
func (c *Channel) fill() {
	defaults := presetChannel()
	setDefault(&c.OnKeyFailure, defaults.OnKeyFailure)
	setDefault(&c.OnInvalid, defaults.OnInvalid)
	setDefault(&c.Dedup.Window, c.defaultWindow())
	setDefault(&c.Retention.Keep, defaults.Retention.Keep)
}

// fill replaces the emitter's zero fields by their defaults.
func (e *Emitter) fill() {
	defaults := presetEmitter(e.Kind)
	setDefault(&e.Start, defaults.Start)
	setDefault(&e.IdempotentBy, defaults.IdempotentBy)
	setDefault(&e.Batch, defaults.Batch)
	setDefault(&e.Batch.Events, defaults.Batch.Events)

	if e.Retry.TTL == 0 && e.Retry.MaxAttempts == 0 {
		e.Retry.TTL, e.Retry.MaxAttempts = defaults.Retry.TTL, defaults.Retry.MaxAttempts
	}
	setDefault(&e.Retry.Backoff, defaults.Retry.Backoff)
	setDefault(&e.Retry.Backoff.Min, defaults.Retry.Backoff.Min)
	setDefault(&e.Retry.Backoff.Max, max(defaults.Retry.Backoff.Max, e.Retry.Backoff.Min))
	setDefault(&e.DeadLetter.MaxRetries, defaults.DeadLetter.MaxRetries)

	if e.Webhook != nil {
		setDefault(&e.Webhook.Timeout, defaultTimeout)
	}
	if e.File != nil {
		setDefault(&e.File.Directory, defaultDirectory)
	}
}

// setDefault sets field to value if it is zero.
func setDefault[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

func nilIfEmpty[T any](s []T) []T {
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
