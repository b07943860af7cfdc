package nats

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"penstock/connect/internal/binding"
	"penstock/plugin"
)

// eventOf converts a message to an event. It leaves validation to the node, which stores an unusable message as poison.
func (c sourceConfig) eventOf(m *nats.Msg, meta *nats.MsgMetadata) *plugin.Event {
	subject := binding.Printable([]byte(m.Subject))
	e := &plugin.Event{
		// Another history of the stream uses the same sequences, so the id includes the time.
		Id:      fmt.Sprintf("%d-%d", meta.Sequence.Stream, meta.Timestamp.UnixNano()),
		Source:  "/nats/" + url.PathEscape(c.Stream),
		Subject: subject,
		Time:    meta.Timestamp.UTC().Format(time.RFC3339Nano),
	}

	message, _, _ := c.Unwrap(messageOf(m))
	c.Fill(e, message)

	if e.Subject != subject {
		binding.Set(e, "natssubject", subject)
	}
	if c.Headers && len(m.Header) > 0 {
		binding.Set(e, "natsheaders", url.Values(m.Header).Encode())
	}
	return e
}

// messageOf reads the headers of the NATS protocol binding for CloudEvents.
func messageOf(m *nats.Msg) binding.Message {
	message := binding.Message{Data: m.Data}
	isEvent := false
	for _, header := range slices.Sorted(maps.Keys(m.Header)) {
		name, value := strings.ToLower(header), m.Header.Get(header)
		if attribute, ok := strings.CutPrefix(name, "ce-"); ok {
			message.Attributes = append(message.Attributes, &plugin.Extension{Name: attribute, Value: decodeHeader(value)})
			isEvent = isEvent || attribute == "specversion"
		} else if name == "content-type" {
			message.ContentType = value
		}
	}

	// NATS does not distinguish empty from null, so only a CloudEvent is taken to have no data.
	if len(m.Data) == 0 {
		message.Data = []byte{}
		if isEvent {
			message.Data = nil
		}
	}
	return message
}

// decodeHeader undoes the binding's percent-encoding. The Go SDK does not encode, so a value stays as it is if no
// encoder can have written it.
func decodeHeader(value string) string {
	decoded, err := url.PathUnescape(value)
	if err != nil || strings.ContainsFunc(value, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return value
	}
	return decoded
}
