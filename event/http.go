package event

import (
	"bytes"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"penstock/client/jsonscan"
)

// ParseHTTP reads one ingest request, in any content mode:
//
//	application/cloudevents-batch+json   a JSON array of CloudEvents; an empty one is a request with no events
//	application/cloudevents+json         one CloudEvent, structured mode
//	any type, with ce-* headers          one CloudEvent, binary mode; the body is its data
//	application/json, any +json          one event whose data is the whole body, of any JSON type
//	application/x-ndjson                 one event per line; empty lines are skipped
//	text/plain                           the same, with the line's text as data; a byte order mark may make it UTF-16
//
// The format is never guessed from the body. In particular a form is rejected, because curl -d labels any body as one, and
// reading it as text would silently lose the fields of JSON.
//
// With def.Split, a plain JSON body gives one event for each element of an array instead, and whatever is outside the array
// is dropped. The other formats ignore def.Split, because they already say where an event ends.
//
// The last three modes take source and type from the headers Penstock-Source and Penstock-Type (or ce-source
// and ce-type), or else from def. With an Idempotency-Key K, the ids are K/ordinal. Otherwise they come from
// newID, and ServerID is set. The key is ignored for CloudEvents and with IDFromData. Penstock-Key (or
// ce-partitionkey) is the order key of all events in these three modes.
//
// On any error no events are returned. An invalid request yields an *Error. Other errors come from body,
// including its Allocator, Reserver and Worker methods. The events' Data slices share one buffer.
func ParseHTTP(h http.Header, body io.Reader, lim Limits, def Defaults, newID func() string) ([]Event, error) {
	upload, err := ReadHTTP(h, body, lim, def)
	if err != nil {
		return nil, err
	}
	return upload.Parse(def, newID)
}

// Upload is an ingest request whose body has been read. It can be parsed several times, with different defaults.
type Upload struct {
	header      http.Header
	mode        mode
	contentType string
	content     []byte    // the body, decompressed
	body        io.Reader // only for its Reserver and Worker methods
	limits      Limits
}

// ReadHTTP is the first half of ParseHTTP. It needs def only to choose the limit on the body's size.
func ReadHTTP(h http.Header, body io.Reader, lim Limits, def Defaults) (Upload, error) {
	m, contentType, rejected := contentMode(h)
	if rejected != nil {
		return Upload{}, rejected
	}
	u := Upload{header: h, mode: m, contentType: contentType, body: body, limits: lim.WithDefaults()}

	// If the body is a single event, apply the event's limit while reading, so that an oversized one is never held whole.
	limit, what := u.sizeLimit(def)
	var err error
	u.content, err = readBody(h, body, limit, what)
	if err == nil && m == modeText {
		u.content, err = decodeText(u.content, body)
	}
	return u, err
}

// HasCloudEvents reports whether the body consists of CloudEvents, which bring their own ids and sources.
func (u *Upload) HasCloudEvents() bool {
	return u.mode == modeBinary || u.mode == modeStructured || u.mode == modeBatch
}

func (u *Upload) isOneEvent(def Defaults) bool {
	return u.mode == modeBinary || u.mode == modeStructured || (u.mode == modeJSON && def.Split == "")
}

// sizeLimit returns the limit on the body in bytes, and what it is the limit of.
func (u *Upload) sizeLimit(def Defaults) (limit int, what string) {
	if u.isOneEvent(def) && u.limits.EventBytes < u.limits.BodyBytes {
		return u.limits.EventBytes, "event"
	}
	return u.limits.BodyBytes, "body"
}

// Parse is the second half of ParseHTTP. It doesn't change the body, so the events of an earlier call stay valid.
func (u *Upload) Parse(def Defaults, newID func() string) ([]Event, error) {
	b, lim, work := u.content, u.limits, workOf(u.body)

	// The body may have been read under defaults that would have split it.
	if limit, what := u.sizeLimit(def); len(b) > limit {
		encoding, _ := contentEncoding(u.header) // ReadHTTP has accepted it.
		return nil, overLimit(what, limit, encoding)()
	}

	// Parsing a large body needs a CPU slot. Ask for it only now, so that a slow upload doesn't hold one.
	if err := work(len(b)); err != nil {
		return nil, err
	}

	var events []Event
	var rejected *Error
	switch u.mode {
	case modeBinary:
		events, rejected = parseBinary(u.header, u.contentType, b, lim)
	case modeStructured:
		events, rejected = parseStructured(b, lim)
	case modeBatch:
		events, rejected = parseBatch(b, lim, &pauses{work: work})
	default:
		var w *wrapper
		if w, rejected = newWrapper(u.header, def, newID); rejected != nil {
			break
		}
		if u.isOneEvent(def) {
			events, rejected = w.whole(b, u.contentType, lim)
			break
		}

		var err error
		w.reserver, _ = u.body.(Reserver)
		if u.mode == modeJSON {
			events, err = w.elements(b, def.Split, lim, &pauses{work: work})
		} else {
			events, err = w.lines(b, u.mode, lim, &pauses{work: work})
		}
		if err != nil {
			return nil, err
		}
	}
	if rejected != nil {
		return nil, rejected
	}

	// Remove the extensions that are reserved for the server, so that a producer can't forge them.
	for i := range events {
		events[i].dropOwn()
	}
	return events, nil
}

func parseBinary(h http.Header, contentType string, body []byte, lim Limits) ([]Event, *Error) {
	var e Event
	var seen attributeSet
	specVersion := ""

	for header, values := range h {
		if !isAttributeHeader(header) {
			continue
		}

		// Errors quote the name, so shorten it. Any name that this affects is too long to be valid.
		header = shown(header)
		value, err := oneHeader(header, values)
		if err != nil {
			return nil, err.of(0)
		}

		name := strings.ToLower(header[len("ce-"):])
		switch name {
		case "specversion":
			specVersion = value
			continue
		case "datacontenttype":
			return nil, reject(BadEvent, header, "must not be sent in binary mode; use Content-Type").of(0)
		}
		if err := e.setAttribute(name, value, ExtensionString, &seen); err != nil {
			return nil, err.of(0)
		}
	}

	e.DataContentType = contentType
	env := envelope{specVersion: specVersion}
	if err := env.check(); err != nil {
		err.Reason += " (header ce-specversion; the ce-* headers of this request select binary mode)"
		return nil, err.of(0)
	}
	if err := e.checkAttributes(); err != nil {
		return nil, err.of(0)
	}

	if err := e.takeBody(body, lim.Depth); err != nil {
		return nil, err.of(0)
	}
	return []Event{e}, nil
}

func parseStructured(b []byte, lim Limits) ([]Event, *Error) {
	s := newScanner(b, lim.Depth)
	events := make([]Event, 1)
	i, err := s.structured(s.Space(0), &events[0])
	if err != nil {
		return nil, err.of(0)
	}

	if i = s.Space(i); i < len(b) {
		s.Unexpected(i, "the end of the body")
		return nil, s.rejection().of(0)
	}
	return events, nil
}

// expectedEvents bounds the space that parseBatch allocates on a guess.
const expectedEvents = 128

func parseBatch(b []byte, lim Limits, pause *pauses) ([]Event, *Error) {
	s := newScanner(b, lim.Depth)
	i := s.Space(0)
	if i >= len(b) || b[i] != '[' {
		s.Unexpected(i, "a JSON array of CloudEvents")
		return nil, s.rejection()
	}

	events := []Event{}
	var rejected *Error
	i = s.Array(i, 1, func(start int) int {
		if len(events) >= lim.Events {
			rejected = tooLarge(lim.Events, "more than the limit of %d events in one request", lim.Events).at(b, start)
			return s.Fail(start, "rejected")
		}

		events = append(events, Event{})
		end, err := s.structured(start, &events[len(events)-1])
		if err == nil && end-start > lim.EventBytes {
			err = tooLarge(lim.EventBytes, "the event is larger than the limit of %d bytes", lim.EventBytes).at(b, start)
		}
		if err != nil {
			rejected = err.of(len(events) - 1)
			return s.Fail(start, "rejected")
		}

		pause.after(end - start)

		// Reserve space on the assumption that the other events are as long as the first.
		if len(events) == 1 {
			events = slices.Grow(events, min((len(b)-end)/(end-start), expectedEvents))
		}
		return end
	})
	if rejected != nil {
		return nil, rejected
	}

	if s.Err == nil {
		if i = s.Space(i); i < len(b) {
			s.Unexpected(i, "the end of the body")
		}
	}
	if s.Err != nil {
		return nil, s.rejection().of(len(events))
	}
	return events, nil
}

// cheapWrapping is the size of attributes that a wrapper may add without asking the Worker. Thousands of short
// lines take far more time and memory than the size of their body suggests.
const cheapWrapping = 256 << 10

// wrapper turns plain JSON and text into events.
type wrapper struct {
	base  Event // what all events of the request share
	key   string
	newID func() string

	reserver Reserver // may be nil
}

func newWrapper(h http.Header, def Defaults, newID func() string) (*wrapper, *Error) {
	w := &wrapper{base: Event{DataKind: DataJSON}, newID: newID}

	var seen attributeSet
	for _, a := range []struct{ name, ifAbsent string }{{"source", def.Source}, {"type", def.Type}} {
		value, header, err := firstHeader(h, "Penstock-"+a.name, "Ce-"+a.name)
		if err != nil {
			return nil, err
		}
		if value == "" {
			value = a.ifAbsent
		}
		if value == "" {
			return nil, reject(BadEvent, a.name, "is required: neither the request nor the channel names one")
		}
		if err := w.base.setAttribute(a.name, value, ExtensionString, &seen); err != nil {
			err.Field = header
			return nil, err
		}
	}

	orderKey, _, err := firstHeader(h, "Penstock-Key", "Ce-Partitionkey")
	if err != nil {
		return nil, err
	}
	w.base.SetKey(orderKey)

	if !def.Time.IsZero() {
		w.base.SetServerTime(def.Time)
	}

	w.key, err = idempotencyKey(h)
	if def.IDFromData {
		w.key = ""
	}
	return w, err
}

// IDFromKey returns the id that an event gets from its request's Idempotency-Key. Ordinals count from 0.
func IDFromKey(key string, ordinal int) string { return key + "/" + strconv.Itoa(ordinal) }

func (w *wrapper) wrap(data []byte, contentType string, ordinal int) Event {
	e := w.base
	e.Data, e.DataContentType = data, contentType

	// An id from the Idempotency-Key is the same on every retry, so the state machine can detect duplicates by it.
	if w.key != "" {
		e.ID = IDFromKey(w.key, ordinal)
	} else {
		e.ID, e.ServerID = w.newID(), true
	}
	return e
}

// whole wraps the entire body as one event, including surrounding white space.
func (w *wrapper) whole(b []byte, contentType string, lim Limits) ([]Event, *Error) {
	if bad := jsonscan.Check(b, lim.Depth); bad != nil {
		return nil, reject(BadEvent, "", "%s", bad.Reason).at(b, bad.At).of(0)
	}
	return []Event{w.wrap(b, contentType, 0)}, nil
}

// copied returns the size of the attributes of which each event gets its own copy.
func (w *wrapper) copied() int { return len(w.base.Source) + len(w.base.Type) + len(w.base.OrderKey()) }

// payFor requests CPU from the Worker and memory from the Reserver before the wrapper creates up to n events.
func (w *wrapper) payFor(n int, work func(int) error) error {
	added := n * (w.base.StructuredSize() + len(w.key))
	if added <= cheapWrapping {
		return nil
	}
	if err := work(added); err != nil || w.reserver == nil {
		return err
	}
	return w.reserver.Reserve(added)
}

// lines wraps each non-blank line as an event. The event size limit applies to each line.
func (w *wrapper) lines(b []byte, m mode, lim Limits, pause *pauses) ([]Event, error) {
	maxEvents := min(bytes.Count(b, []byte{'\n'})+1, lim.Events)
	if err := w.payFor(maxEvents, pause.work); err != nil {
		return nil, err
	}

	events := make([]Event, 0, maxEvents)
	copied := w.copied()
	for start := 0; start < len(b); {
		end := len(b)
		if n := bytes.IndexByte(b[start:], '\n'); n >= 0 {
			end = start + n
		}

		from, to := trimSpace(b, start, end, pause)
		if from < to {
			ordinal := len(events)
			if m == modeText {
				// In plain text, the white space around a line is part of its data.
				from, to = start, withoutCR(b, end)
			}
			if rejected := lim.spaceFor(ordinal+1, copied); rejected != nil {
				return nil, rejected.at(b, from)
			}
			if to-from > lim.EventBytes {
				return nil, tooLarge(lim.EventBytes, "the line is larger than the limit of %d bytes for an event", lim.EventBytes).
					at(b, from).of(ordinal)
			}

			line := b[from:to:to]
			if m == modeText {
				events = append(events, w.textLine(line, ordinal))
			} else if bad := jsonscan.Check(line, lim.Depth); bad != nil {
				return nil, reject(BadEvent, "", "%s", bad.Reason).at(b, from+bad.At).of(ordinal)
			} else {
				events = append(events, w.wrap(line, "application/json", ordinal))
			}
		}

		pause.after(to - from + 1)
		start = end + 1
	}

	// Release the space that was reserved for blank lines.
	if len(events) < maxEvents/2 {
		events = append([]Event{}, events...)
	}
	return events, nil
}

// trimSpace narrows [from, to) by the JSON white space at its ends.
func trimSpace(b []byte, from, to int, pause *pauses) (int, int) {
	isSpace := func(c byte) bool { return c == ' ' || c == '\t' || c == '\r' || c == '\n' }
	for from < to && isSpace(b[from]) {
		from++
		pause.after(1)
	}
	for from < to && isSpace(b[to-1]) {
		to--
		pause.after(1)
	}
	return from, to
}
