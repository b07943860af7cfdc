package delivery

import "fmt"

// Class determines how a failed attempt is handled. The numbers are stored in the log and never change.
type Class uint8

// The classes.
const (
	// ClassNone means that there was no failure.
	ClassNone Class = 0

	// ClassTransient means that the delivery is retried with backoff, within its retry budget.
	ClassTransient Class = 1

	// ClassPermanent means that another attempt would fail too, so the delivery is parked or becomes a dead letter
	// immediately. See RejectedForGood.
	ClassPermanent Class = 2

	// ClassAuth means that the destination rejected the credentials. It is handled like ClassTransient, because rotating a
	// secret must not lose data.
	ClassAuth Class = 3

	// ClassPoison means that no attempt can ever succeed, so the delivery becomes poison immediately.
	ClassPoison Class = 4

	// ClassLease means that a queue worker has received the event, which counts as a failure until the worker acknowledges
	// it.
	ClassLease Class = 5

	// ClassRateLimited means that the destination asks for fewer requests. It is retried like ClassTransient, and slows the
	// emitter down.
	ClassRateLimited Class = 6
)

var classes = [...]string{
	ClassNone:        "",
	ClassTransient:   "transient",
	ClassPermanent:   "permanent",
	ClassAuth:        "auth",
	ClassPoison:      "poison",
	ClassLease:       "lease",
	ClassRateLimited: "rate-limited",
}

// Known reports whether c is one of the constants above.
func (c Class) Known() bool { return int(c) < len(classes) }

// String returns the name used in specs, metrics and responses, or "" for ClassNone.
func (c Class) String() string {
	if c.Known() {
		return classes[c]
	}
	return "unknown"
}

// ParseClass parses the name of a failure class.
func ParseClass(s string) (Class, error) {
	for c, name := range classes {
		if s == name && s != "" {
			return Class(c), nil
		}
	}
	return ClassNone, fmt.Errorf("class %q: want transient, rate-limited, permanent, auth, poison or lease", s)
}

// BlamesEvents reports whether a failure of this class concerns the events themselves, so that it is no sign of an outage.
// The events may not have been sent at all. Use RejectedForGood to learn whether the destination has refused them.
func (c Class) BlamesEvents() bool { return c == ClassPermanent || c == ClassPoison }

// RedirectAdvice is shown wherever a 302 is diagnosed, because only the user knows which of its two meanings applies.
const RedirectAdvice = "A 302 is retried, so a handler that does its work and then redirects gets duplicates. " +
	`For such a handler, set webhook.classify to 'response.status == 302 ? "success" : null'. ` +
	"Be aware that this loses events whenever the redirect leads to a login or maintenance page."
