package intake

import (
	"penstock/event"
	"penstock/internal/spec"
)

// KeyOfInvalid returns the order key that the channel's present spec gives an event which was accepted as invalid. The stored
// event lacks it if it was too malformed to be checked.
func KeyOfInvalid(c *spec.Channel, e event.Event) string {
	_ = rules{spec: c}.order(&e, documentOf(&e)) // After a violation, the event keeps the key that it had.
	return e.OrderKey()
}
