package dlq

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"
	"unicode/utf8"

	"penstock/event"
	"penstock/internal/delivery"
	"penstock/internal/untrusted"
)

// State distinguishes dead letters, poison and parked events.
type State string

// The states of a record.
const (
	Dead   State = "dead"
	Poison State = "poison"
	// Parked needs feature level 2, because 0.3.0 would move such a line to the quarantine, where it is never erased.
	Parked State = "parked"
)

// CauseRebuilt is the Cause of a record that was made from the log, which lacks the attempts and their responses. It is a
// part of the format, and must never change.
const CauseRebuilt = "rebuilt from the log"

// Record is the stored form of a dead letter, a poison delivery or a parked event.
type Record struct {
	// ID is set by the caller, and must be the same for a delivery on every node and every retry.
	ID    string
	State State
	// At is deadLetteredAt, poisonedAt or parkedAt, depending on the state.
	At time.Time

	Channel, Emitter string
	delivery.EmitterRef
	Seq      uint64
	Position event.Position
	BatchID  string
	// BatchEvents is the number of events in the batch that got the responses in Attempts, or 0 if that isn't tracked.
	// See ShrinkBatch.
	BatchEvents int
	// Owner and Epoch identify the writer, which may no longer be the owner.
	Owner string
	Epoch uint64

	// Class, Status and Reason describe the last attempt. Cause names the rule that ended the retries.
	Class         delivery.Class
	Status        int
	Cause, Reason string

	// RedeliveryCount counts replays.
	RedeliveryCount int
	Limits          delivery.Limits

	// AttemptCount counts all attempts; Attempts are those that the owner remembers, oldest first.
	AttemptCount                uint32
	FirstFailedAt, LastFailedAt time.Time
	Attempts                    []delivery.Attempt

	// Event is the undelivered event, with its data unchanged.
	Event event.Event
}

// Rebuilt reports whether the record lacks the attempts from before it was written.
func (r *Record) Rebuilt() bool { return r.Cause == CauseRebuilt }

// ConvertTimes applies convert to every time in the record, including zero times.
func (r *Record) ConvertTimes(convert func(time.Time) time.Time) {
	r.At = convert(r.At)
	r.FirstFailedAt = convert(r.FirstFailedAt)
	r.LastFailedAt = convert(r.LastFailedAt)
	for i := range r.Attempts {
		r.Attempts[i].At = convert(r.Attempts[i].At)
	}
}

// line returns the JSON form, without the data.
func (r *Record) line() *line {
	l := &line{
		V:               Version,
		ID:              r.ID,
		State:           r.State,
		Channel:         r.Channel,
		Emitter:         r.Emitter,
		ChannelIndex:    r.ChannelIndex,
		EmitterIndex:    r.EmitterIndex,
		Seq:             r.Seq,
		Position:        r.Position.String(),
		BatchID:         r.BatchID,
		BatchEvents:     r.BatchEvents,
		Owner:           r.Owner,
		Epoch:           r.Epoch,
		Class:           r.Class.String(),
		Status:          r.Status,
		Cause:           r.Cause,
		Reason:          r.Reason,
		RedeliveryCount: r.RedeliveryCount,
		Limits: lineLimits{
			TTL:         r.Limits.TTL.String(),
			MaxAttempts: r.Limits.MaxAttempts,
			MaxRetries:  r.Limits.MaxRetries,
		},
		AttemptCount:  r.AttemptCount,
		FirstFailedAt: optional(r.FirstFailedAt),
		LastFailedAt:  optional(r.LastFailedAt),
		Event:         eventLine(&r.Event),
	}

	switch r.State {
	case Poison:
		l.PoisonedAt = optional(r.At)
	case Parked:
		l.ParkedAt = optional(r.At)
	default:
		l.DeadLetteredAt = optional(r.At)
	}

	for _, a := range r.Attempts {
		t := lineTry{At: a.At.UTC(), Class: a.Class.String(), Status: a.Status, Error: a.Reason}
		if body := a.Body.Bytes(); utf8.Valid(body) {
			t.Response = string(body)
		} else {
			t.ResponseBase64 = body
		}
		l.Attempts = append(l.Attempts, t)
	}
	return l
}

func eventLine(e *event.Event) lineEvent {
	l := lineEvent{
		ID:              e.ID,
		Source:          e.Source,
		Type:            e.Type,
		Subject:         e.Subject,
		Time:            e.Time,
		DataContentType: e.DataContentType,
		DataSchema:      e.DataSchema,
		ServerID:        e.ServerID,
	}

	if int(e.DataKind) < len(dataKinds) {
		l.DataKind = dataKinds[e.DataKind]
	}
	for _, x := range e.Extensions {
		l.Extensions = append(l.Extensions, lineExtension(x))
	}
	return l
}

// record checks the JSON form and returns the record.
func (l *line) record() (Record, error) {
	r := Record{
		ID:              l.ID,
		State:           l.State,
		Channel:         l.Channel,
		Emitter:         l.Emitter,
		EmitterRef:      delivery.EmitterRef{ChannelIndex: l.ChannelIndex, EmitterIndex: l.EmitterIndex},
		Seq:             l.Seq,
		BatchID:         l.BatchID,
		BatchEvents:     l.BatchEvents,
		Owner:           l.Owner,
		Epoch:           l.Epoch,
		Status:          l.Status,
		Cause:           l.Cause,
		Reason:          l.Reason,
		RedeliveryCount: l.RedeliveryCount,
		AttemptCount:    l.AttemptCount,
		FirstFailedAt:   value(l.FirstFailedAt),
		LastFailedAt:    value(l.LastFailedAt),
	}

	switch l.State {
	case Dead:
		r.At = value(l.DeadLetteredAt)
	case Poison:
		r.At = value(l.PoisonedAt)
	case Parked:
		r.At = value(l.ParkedAt)
	default:
		return Record{}, fmt.Errorf("dead letter: state %q", l.State)
	}
	if l.ID == "" {
		return Record{}, errors.New("dead letter: no id")
	}

	var err error
	if r.Class, err = parseClass(l.Class); err != nil {
		return Record{}, fmt.Errorf("dead letter: %w", err)
	}
	if r.Position, err = event.ParsePosition(l.Position); err != nil {
		return Record{}, fmt.Errorf("dead letter: %w", err)
	}

	ttl, err := time.ParseDuration(l.Limits.TTL)
	if err != nil {
		return Record{}, fmt.Errorf("dead letter: limits: %w", err)
	}
	r.Limits = delivery.Limits{TTL: ttl, MaxAttempts: l.Limits.MaxAttempts, MaxRetries: l.Limits.MaxRetries}

	for _, t := range l.Attempts {
		class, err := parseClass(t.Class)
		if err != nil {
			return Record{}, fmt.Errorf("dead letter: attempt: %w", err)
		}
		a := delivery.Attempt{
			At:     t.At,
			Class:  class,
			Status: t.Status,
			Reason: t.Error,
			Body:   t.response(),
		}
		r.Attempts = append(r.Attempts, a)
	}

	r.Event, err = l.event()
	return r, err
}

func (l *line) event() (event.Event, error) {
	kind := slices.Index(dataKinds[:], l.Event.DataKind)
	if kind < 0 {
		return event.Event{}, fmt.Errorf("dead letter: data kind %q", l.Event.DataKind)
	}

	x := &l.Event
	e := event.Event{
		ID:              x.ID,
		Source:          x.Source,
		Type:            x.Type,
		Subject:         x.Subject,
		Time:            x.Time,
		DataContentType: x.DataContentType,
		DataSchema:      x.DataSchema,
		ServerID:        x.ServerID,
		DataKind:        event.DataKind(kind),
		Data:            l.Data,
	}
	if l.DataBase64 != nil {
		e.Data = *l.DataBase64
	}
	for _, x := range l.Event.Extensions {
		e.Extensions = append(e.Extensions, event.Extension(x))
	}
	return e, nil
}

// parseClass reads a class. A delivery that was given up without a failed attempt has none.
func parseClass(s string) (delivery.Class, error) {
	if s == "" || s == "none" {
		return delivery.ClassNone, nil
	}
	return delivery.ParseClass(s)
}

func optional(t time.Time) *time.Time {
	if t.IsZero() {
		return nil
	}
	t = t.UTC()
	return &t
}

func value(t *time.Time) time.Time {
	if t == nil {
		return time.Time{}
	}
	return *t
}

func (t *lineTry) response() untrusted.Text {
	if t.Response != "" {
		return untrusted.Stored([]byte(t.Response))
	}
	return untrusted.Stored(t.ResponseBase64)
}

// ResponsesOfLine returns the emitter of a record and the destination's responses to its attempts. It parses only the list of
// attempts, which is many times faster than ParseLine. The line must be one that a volume has returned.
func ResponsesOfLine(line []byte) (delivery.EmitterRef, []untrusted.Text, error) {
	// Neither key can occur inside a string, where its quotes would be escaped.
	head, _, _ := bytes.Cut(line, []byte(`,"event":{`))
	_, list, hasAttempts := bytes.Cut(head, []byte(`,"attempts":`))
	if !hasAttempts || !bytes.Contains(list, []byte(`"response`)) {
		return emitterOf(head), nil, nil
	}

	var attempts []lineTry
	if err := json.Unmarshal(list, &attempts); err != nil {
		return delivery.EmitterRef{}, nil, fmt.Errorf("dead letter: attempts: %w", err)
	}

	responses := make([]untrusted.Text, len(attempts))
	for i := range attempts {
		responses[i] = attempts[i].response()
	}
	return emitterOf(head), responses, nil
}
