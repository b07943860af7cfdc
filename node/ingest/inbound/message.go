package inbound

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"mime"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"penstock/event"
	"penstock/internal/fields"
	"penstock/internal/spec"
	"penstock/plugin/payload"
)

// Message is the content of a verified request to one channel.
type Message struct {
	request     Request
	channel     *spec.Channel
	key         event.IDKey
	contentType string
	fields      func() any // decodes the body on the first call; nil if it has none
}

// Message returns the request as a message for the channel. It must be called only after Verify has passed. The channel
// must have an inbound part, and key must be the channel's own.
func (r Request) Message(channel *spec.Channel, key event.IDKey) Message {
	body := event.Event{DataContentType: r.contentType(channel), Data: r.Body}
	return Message{
		request:     r,
		channel:     channel,
		key:         key,
		contentType: body.DataContentType,
		fields: sync.OnceValue(func() any {
			doc, _ := fields.Of(&body) // event.FromRecord reports broken JSON, with its position
			return doc
		}),
	}
}

// contentType returns the content type for the event. No scheme signs the header. So it must not hide the fields of
// a sender's usual body, or an attacker could replay a request as a new event, or lead it past a filter.
func (r Request) contentType(channel *spec.Channel) string {
	declared := r.Header.Get("Content-Type")
	if !event.FitsAttribute(declared) {
		// This value would make the webhook poison, and the genuine request would then be dropped as its duplicate.
		declared = ""
	}

	body := bytes.TrimLeft(r.Body, " \t\r\n")
	opensObjectOrArray := bytes.HasPrefix(body, []byte("{")) || bytes.HasPrefix(body, []byte("["))
	idInBody := len(channel.IDFrom) > 0 || channel.Inbound.ID.Field != ""
	looksLikeForm := formStart.Match(body) && !multipartStart.Match(body)
	isForm := channel.Inbound.Scheme == spec.SchemeSlack || bytes.HasPrefix(body, []byte("payload=")) || (idInBody && looksLikeForm)

	switch {
	case opensObjectOrArray && !payload.IsJSON(declared) && json.Valid(body):
		return "application/json"
	case !opensObjectOrArray && payload.Media(declared) != payload.Form && isForm:
		return payload.Form
	case payload.Media(declared) == payload.MultipartForm && !beginsWithBoundary(body, declared):
		return "application/octet-stream"
	}
	return declared
}

var formStart = regexp.MustCompile(`^[\w%+.~*\[\]-]+=`)

// multipartStart matches a boundary and the start of a header below it. A boundary with an equals sign matches formStart too,
// but a URL-encoded form has only one line.
var multipartStart = regexp.MustCompile(`^--.*\n\S`)

// beginsWithBoundary reports whether the body's first line is the multipart boundary in contentType. This keeps an attacker
// from declaring a boundary that it has written into a text of the signed body.
func beginsWithBoundary(body []byte, contentType string) bool {
	_, parameters, _ := mime.ParseMediaType(contentType)
	first, _, _ := bytes.Cut(body, []byte("\n"))
	return string(bytes.TrimSpace(first)) == "--"+parameters["boundary"]
}

// Events returns the message as one event, with the raw body as its data. If the channel splits, it returns the
// elements of the array instead, which may be none. What cannot be an event is a result of event.Invalid.
func (m Message) Events(lim event.Limits, newID func() string) []event.Event {
	// A provider can't be asked for smaller events. Poison would take just as much space, and would lose its content type.
	lim.EventBytes = lim.WithDefaults().BodyBytes

	headers, headersErr := m.storedHeaders()
	query, queryErr := m.storedQuery()
	if err := cmp.Or(headersErr, queryErr); err != nil {
		// A handler could mistake a webhook with only some of its headers or parameters for that of another account.
		whole, _ := m.whole(newID)

		// The headers are unsigned, so a padded copy must not use up the id of the genuine webhook.
		whole.ID = m.key.ID("inbound oversized headers", []byte(whole.ID))
		return []event.Event{event.Invalid(whole, err.Error())}
	}

	// Poison gets the headers too, because it can be replayed.
	events := m.eventsOfBody(len(headers)+len(query), lim, newID)
	for i := range events {
		events[i].SetOwn(event.ExtensionHeaders, headers)
		events[i].SetOwn(event.ExtensionQuery, query)
	}
	return events
}

// Content returns a function for the content hash of the message's events, or nil if the first webhook with an id always wins.
// The hash ignores what the spec makes of the body, and whether the event is valid.
func (m Message) Content() func(*event.Event) uint64 {
	in := m.channel.Inbound
	if m.derivesID() || in.VariesRetries() {
		return nil
	}

	// Two events with the same data are still different if they have different types, keys or stored parameters. A field
	// is part of the data, unless the event is only an element of the body.
	var names, labels []string
	for _, s := range slices.Concat(in.SignatureScheme().Type, []spec.Selector{in.Type, in.Key}) {
		if s.Header != "" || (s.Field != "" && m.channel.Split != "") {
			names = append(names, cmp.Or(s.Field, strings.ToLower(s.Header)))
			labels = append(labels, m.first(s))
		}
	}

	labels = append(labels, m.keptQuery())
	settings := strings.Join(names, " ") + "?" + strings.Join(in.Query, "&")
	return func(e *event.Event) uint64 { return event.SentContent(event.DataHashOf(e), settings, labels...) }
}

// storedHeaders returns the value of event.ExtensionHeaders.
func (m Message) storedHeaders() (string, error) {
	in := m.channel.Inbound
	headers := event.StoredHeaders{Scheme: in.Scheme, Values: map[string]string{}}
	for _, name := range in.StoredHeaders() {
		if values := m.request.Header.Values(name); len(values) > 0 {
			headers.Values[strings.ToLower(name)] = strings.Join(values, ", ")
		}
	}

	encoded := headers.Encode()
	if len(encoded) > event.MaxAttributeBytes {
		return "", fmt.Errorf("inbound.headers: the headers to store take %d bytes, more than the limit of %d", len(encoded), event.MaxAttributeBytes)
	}
	return encoded, nil
}

// eventsOfBody returns the events without their stored headers, which will add headerBytes to each.
func (m Message) eventsOfBody(headerBytes int, lim event.Limits, newID func() string) []event.Event {
	whole, err := m.whole(newID)
	if err != nil || m.channel.Split == "" {
		return []event.Event{finished(whole, err, lim)}
	}

	parts, err := m.split(whole, headerBytes, lim, newID)
	if err != nil {
		return []event.Event{event.Invalid(whole, err.Error())}
	}
	return parts
}

func finished(e event.Event, fault error, lim event.Limits) event.Event {
	if fault != nil {
		return event.Invalid(e, fault.Error())
	}
	return event.FromRecord(e, lim)
}

// whole returns the message as one unchecked event, also if a selected value is missing.
func (m Message) whole(newID func() string) (event.Event, error) {
	in := m.channel.Inbound
	usual := in.SignatureScheme()

	// Most senders always have a type, so type_from would have no effect if theirs took precedence.
	if m.channel.TypeFrom != "" {
		usual.Type = nil
	}

	id, idErr := m.id(usual)
	typ, typeErr := m.attribute("type", in.Type, usual.Type)
	source, sourceErr := m.attribute("source", in.Source, nil)

	e := event.Event{
		ID:              id,
		Type:            cmp.Or(typ, m.channel.Type),
		Source:          cmp.Or(source, m.channel.Source),
		DataContentType: m.contentType,
		Data:            m.request.Body,
	}
	if id == "" {
		e.ID, e.ServerID = newID(), true
	}
	e.SetServerTime(m.request.Received)
	e.SetKey(m.first(in.Key)) // on_missing_key handles a missing key later
	return e, cmp.Or(idErr, typeErr, sourceErr)
}

// split returns an event for each element. Its id is that of the webhook with the element's number, unless id_from
// gives one. Either way a retried webhook has the same ids.
func (m Message) split(whole event.Event, headerBytes int, lim event.Limits, newID func() string) ([]event.Event, error) {
	text := whole.Data
	if !payload.IsJSON(whole.DataContentType) { // a form may hold the JSON
		var err error
		if text, err = fields.JSON(&whole); err != nil {
			return nil, fmt.Errorf("split: the body %w", err)
		}
	}

	copiedBytes := len(whole.ID) + len(whole.Source) + len(whole.Type) + len(whole.OrderKey()) + headerBytes
	parts, err := event.Split(text, m.channel.Split, copiedBytes, lim)
	events := make([]event.Event, len(parts))
	for i, data := range parts {
		var idErr error
		e := whole
		e.Data, e.DataContentType = data, "application/json"
		switch {
		case m.derivesID():
			doc, _ := fields.Of(&e) // Split has checked the JSON
			e.ID, idErr = m.derivedID(doc, data)
		case whole.ServerID:
			e.ID = newID()
		default:
			e.ID += "/" + strconv.Itoa(i)
		}
		events[i] = finished(e, idErr, lim)
	}
	return events, err
}

// id returns the webhook's id, or "" if it needs none. If the body lacks a required id, the error comes with a hash of
// the body. Each replay would otherwise add poison.
func (m Message) id(usual spec.Scheme) (id string, err error) {
	switch {
	case m.derivesID() && m.channel.Split != "": // id_from reads the elements
		return m.hashOf(m.request.Body), nil
	case m.derivesID():
		return m.derivedID(m.fields(), m.request.Body)
	}

	selected := m.channel.Inbound.ID
	if usual.IDFromBody && selected == (spec.Selector{}) {
		return m.hashOf(m.request.Body), nil
	}
	if id, err = m.attribute("id", selected, usual.ID); err != nil && selected.Header == "" {
		id = m.hashOf(m.request.Body)
	}
	return id, err
}

func (m Message) derivesID() bool {
	return m.channel.Inbound.ID == (spec.Selector{}) && len(m.channel.IDFrom) > 0
}

// derivedID applies id_from to doc, which holds the fields of data.
func (m Message) derivedID(doc any, data []byte) (string, error) {
	id, err := spec.DeriveID(doc, m.channel.IDFrom)
	if err != nil {
		return m.hashOf(data), fmt.Errorf("id_from: %w", err)
	}
	return id, nil
}

// hashOf is keyed, because viewers see the id but not the data.
func (m Message) hashOf(data []byte) string { return m.key.ID("inbound data", data) }

// attribute returns the value that the spec selects, which must exist, or else the one in the sender's usual place.
func (m Message) attribute(name string, selected spec.Selector, usual []spec.Selector) (string, error) {
	if selected == (spec.Selector{}) {
		return m.first(usual...), nil
	}
	if value := m.first(selected); value != "" {
		return value, nil
	}
	return "", fmt.Errorf("inbound.%s: the request has no value at %s", name, cmp.Or(selected.Header, selected.Field))
}

// first returns the first of the selected values that is not empty.
func (m Message) first(selectors ...spec.Selector) string {
	for _, s := range selectors {
		value := m.request.Header.Get(s.Header)
		if s.Field != "" {
			value, _ = spec.TextAt(m.fields(), s.Field)
		}
		if value != "" {
			return value
		}
	}
	return ""
}
