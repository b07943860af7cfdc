package file

import (
	"fmt"

	"penstock/emit/sink"
	"penstock/event"
)

// AcceptedAt returns the time at which a delivery's event was accepted, in RFC 3339. It returns "" for an event from before
// feature level 2, which an older node may have written already. Its line must stay as that node writes it.
type AcceptedAt func(*sink.Delivery) string

// addedBytes is more than the attributes of a line need.
const addedBytes = 128

// attributesOf appends the attributes that tell a later reader when the event was accepted, and in which order.
func (s *Sink) attributesOf(dst []event.Extension, d *sink.Delivery) []event.Extension {
	if s.AcceptedAt == nil {
		return dst
	}
	accepted := s.AcceptedAt(d)
	if accepted == "" {
		return dst
	}

	// The order is a string, because integers of CloudEvents end at 2^31. The padding makes it sort like its number.
	return append(dst,
		event.Extension{Name: event.ExtensionAccepted, Value: accepted},
		event.Extension{Name: event.ExtensionOrder, Value: fmt.Sprintf("%020d", s.MarkOf(d.Seq))})
}
