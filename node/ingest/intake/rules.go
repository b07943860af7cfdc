package intake

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"penstock/event"
	"penstock/internal/fields"
	"penstock/internal/limit/cores"
	"penstock/internal/spec"
	"penstock/internal/spec/schema"
)

// rules are the requirements that one version of a channel's spec places on events.
type rules struct {
	spec    *spec.Channel
	schemas versions // nil if the channel has none
}

// document is an event's decoded data, or the reason why it cannot be decoded.
type document struct {
	value any
	err   error
}

// fieldDataSchema marks an unknown schema version. Such an event is always kept as poison, because its producer may
// just have been deployed before the channel's spec.
const fieldDataSchema = "dataschema"

// largeBytes is the size above which a schema check decodes an event's data only once it has a slot for long work.
const largeBytes = 2 * cores.Free

var errNoFields = errors.New("must be JSON or a form because the channel has a schema, id_from, key_from or type_from")

func documentOf(e *event.Event) (doc document) {
	switch text, err := fields.JSON(e); {
	case fields.Absent(err):
		doc.err = errNoFields
	case err != nil:
		doc.err = err
	default:
		doc.value, doc.err = schema.DecodeJSON(text)
	}
	return doc
}

// apply derives the event's id, key and type, and returns the first violation. An error means that ctx ended first.
func (r rules) apply(ctx context.Context, e *event.Event) (*Violation, error) {
	if reason, ok := e.Extension(event.ExtensionInvalid); ok {
		return &Violation{Field: "data", Reason: reason}, nil
	}

	version := r.spec.SchemaVersion(e.DataSchema)
	compiled := r.schemas[version]
	isLarge := len(e.Data) > largeBytes

	var doc document
	if (compiled != nil && !isLarge) || r.derivesID(e) || r.derivesKey(e) || r.derivesType(e) {
		if err := cores.Spend(ctx, len(e.Data)); err != nil {
			return nil, err
		}
		doc = documentOf(e)
	}

	if v := cmp.Or(r.identify(e, doc), r.order(e, doc), r.classify(e, doc)); v != nil {
		return v, nil
	}

	switch {
	case !allowsType(r.spec, e.Type):
		return &Violation{Field: "type", Reason: fmt.Sprintf("type %.128q is not among the channel's types", e.Type)}, nil
	case compiled == nil && version != "":
		return &Violation{Field: fieldDataSchema, Reason: fmt.Sprintf("%.128q is not among the channel's schemas", version)}, nil
	case compiled == nil:
		return nil, nil
	case doc.err != nil:
		return &Violation{Field: "data", Reason: doc.err.Error()}, nil
	}

	var err, undecodable error
	if isLarge {
		err = compiled.CheckLarge(ctx, func() (any, error) {
			decoded := documentOf(e)
			undecodable = decoded.err
			return decoded.value, decoded.err
		})
	} else {
		err = compiled.CheckDecoded(ctx, doc.value, func() any { return documentOf(e).value })
	}

	if undecodable != nil {
		return &Violation{Field: "data", Reason: undecodable.Error()}, nil
	}
	if err == nil || errors.Is(err, schema.ErrUnchecked) {
		return nil, err
	}
	return &Violation{Field: "data", Reason: "does not satisfy the channel's schema: " + err.Error()}, nil
}

// derivesID reports whether id_from applies to the event. It does not apply to a message for a queue, because a worker may
// be moving the message back, and an id derived from its data would make it a duplicate.
func (r rules) derivesID(e *event.Event) bool {
	if len(r.spec.IDFrom) == 0 || !e.ServerID {
		return false
	}
	_, isMessage := e.Extension(event.ExtensionQueue)
	return !isMessage
}

func (r rules) derivesKey(e *event.Event) bool {
	if len(r.spec.KeyFrom) == 0 {
		return false
	}
	key, _ := e.Extension(event.ExtensionKey)
	return key == ""
}

// identify applies id_from, and checks that an exactly-once channel gets an id.
func (r rules) identify(e *event.Event, doc document) *Violation {
	switch {
	case r.derivesID(e) && doc.err == nil:
		id, err := spec.DeriveID(doc.value, r.spec.IDFrom)
		if err != nil {
			return &Violation{Field: "id", Reason: "cannot be derived from the data: " + err.Error()}
		}
		e.ID, e.ServerID = id, false
	case lacksID(r.spec, e):
		return &Violation{Field: "id", Reason: "an exactly-once channel requires a producer's id on every event"}
	case r.derivesID(e):
		return &Violation{Field: "data", Reason: doc.err.Error()}
	}
	return nil
}

// order applies key_from and on_missing_key. A subject does not make up for a missing field of key_from, because
// the event would silently leave the order of its real key.
func (r rules) order(e *event.Event, doc document) *Violation {
	var err error
	if r.derivesKey(e) {
		err = r.deriveKey(e, doc)
	}

	switch {
	case !r.spec.RequiresKey():
	case err != nil:
		return &Violation{Field: "key", Reason: "cannot be derived from the data: " + err.Error()}
	case e.OrderKey() == "":
		return &Violation{
			Field: "key",
			Reason: "is required by order: key; send plain JSON with Penstock-Key (penstock send CHANNEL --event-key KEY) " +
				"or a CloudEvent with partitionkey or subject, or give the channel key_from or on_missing_key: unordered",
		}
	}
	return nil
}

func (r rules) deriveKey(e *event.Event, doc document) error {
	if doc.err != nil {
		return doc.err
	}

	key, err := spec.DeriveKey(doc.value, r.spec.KeyFrom)
	if err == nil && !e.SetKey(key) {
		return fmt.Errorf("the key needs an extension attribute, but the event already has %d", event.MaxExtensions)
	}
	return err
}

// derivesType reports whether the event has the channel's default type. It does not ask who has set that type, because
// a stored event must get the same result as when it arrived.
func (r rules) derivesType(e *event.Event) bool {
	return r.spec.TypeFrom != "" && e.Type == r.spec.Type
}

// classify applies type_from.
func (r rules) classify(e *event.Event, doc document) *Violation {
	if !r.derivesType(e) {
		return nil
	}
	if err := r.deriveType(e, doc); err != nil {
		return &Violation{Field: "type", Reason: "cannot be derived from the data: " + err.Error()}
	}
	return nil
}

func (r rules) deriveType(e *event.Event, doc document) error {
	if doc.err != nil {
		return doc.err
	}

	value, err := spec.TextAt(doc.value, r.spec.TypeFrom)
	if err != nil {
		return err
	}
	if err := e.SetType(value); err != nil {
		return fmt.Errorf("%s: %w", r.spec.TypeFrom, err)
	}
	return nil
}
