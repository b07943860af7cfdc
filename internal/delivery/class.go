package delivery

import "fmt"

// Class determines how a failed attempt is handled. The numbers are stored in the log and never change.
type Class uint8

// The classes.
const (
	// ClassNone: no failure.
	ClassNone Class = 0
	// ClassTransient: back off and try again within the budget.
	ClassTransient Class = 1
	// ClassPermanent: another attempt would fail too; the delivery becomes a dead letter now.
	ClassPermanent Class = 2
	// ClassAuth: the destination rejected the credentials. It is handled like ClassTransient, because
	// rotating a secret must not lose data.
	ClassAuth Class = 3
	// ClassPoison: no attempt can ever succeed; the delivery becomes poison now.
	ClassPoison Class = 4
	// ClassLease: a worker of a queue has received the event. That counts as a failure until the worker acknowledges it.
	ClassLease Class = 5
	// ClassRateLimited: the destination asks for fewer requests. It is retried like ClassTransient, and slows the emitter down.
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
