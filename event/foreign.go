package event

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
)

// FromRecord turns a record of another system into an event. It never fails, because such a system cannot correct
// a record: the result for an unusable record is that of Invalid.
//
// The attributes of r may hold any bytes, and its extensions may have any order. FromRecord derives DataKind from
// DataContentType. r.DataKind matters in two cases. With DataText or DataBinary, zero bytes are empty data instead of
// no data. With DataBinary, data that does not fit its content type stays usable, as application/octet-stream.
// The result shares r.Data.
func FromRecord(r Event, lim Limits) Event {
	e, err := checkRecord(r, lim.WithDefaults())
	if err != nil {
		return Invalid(r, err.Error())
	}
	return e
}

func checkRecord(r Event, lim Limits) (Event, *Error) {
	e := Event{ServerID: r.ServerID}
	if len(r.Data) > lim.EventBytes {
		return e, tooLarge(lim.EventBytes, "%d bytes, more than the limit of %d for an event", len(r.Data), lim.EventBytes)
	}

	var seen attributeSet
	for _, name := range [...]string{"id", "source", "type", "subject", "time", "datacontenttype", "dataschema"} {
		value, _ := r.core(name)
		if err := e.setAttribute(name, *value, ExtensionString, &seen); err != nil {
			return e, err
		}
	}

	for _, x := range r.Extensions {
		if x.Name == "specversion" {
			return e, reject(BadEvent, x.Name, "is not an extension")
		}
		if err := e.setAttribute(x.Name, x.Value, x.Kind, &seen); err != nil {
			return e, err
		}
	}
	e.dropOwn()

	if err := e.checkAttributes(); err != nil {
		return e, err
	}

	err := e.takeRecordData(&r, lim.Depth)
	return e, err
}

func (e *Event) takeRecordData(r *Event, depth int) *Error {
	if len(r.Data) == 0 && (r.DataKind == DataText || r.DataKind == DataBinary) {
		e.Data, e.DataKind = []byte{}, DataBinary
		if media, err := parseMediaType(e.DataContentType); err == nil && media.isText() {
			e.DataKind = DataText
		}
		return nil
	}

	err := e.takeBody(r.Data, depth)
	if err != nil && r.DataKind == DataBinary {
		e.DataContentType, e.DataKind = octetStream, DataBinary
		return nil
	}
	return err
}

const octetStream = "application/octet-stream"

// maxReason bounds the reason of an invalid record, in characters. With every character escaped, the reason still
// fits an attribute.
const maxReason = 400

// Invalid returns the event under which an unusable record is stored as poison. Its data is the record's raw bytes,
// and ExtensionInvalid holds the reason. It keeps the id, source, type and order key of r, so that a duplicate record
// is a duplicate. A hash replaces each of these that is not a valid attribute.
func Invalid(r Event, reason string) Event {
	quoted := strconv.Quote(fmt.Sprintf("%.*s", maxReason, reason))
	if reason == "" || len(reason) > maxReason || checkText(reason) != "" {
		reason = quoted
	}

	e := Event{
		ID:              attributeOrHash(r.ID),
		Source:          attributeOrHash(r.Source),
		Type:            attributeOrHash(r.Type),
		ServerID:        r.ServerID || r.ID == "", // records without an id are not duplicates of each other
		DataContentType: octetStream,
		Data:            r.Data,
		DataKind:        DataBinary,
		Extensions:      []Extension{{Name: ExtensionInvalid, Value: reason}},
	}
	if len(r.Data) == 0 && r.DataKind == DataNone {
		// Keep a tombstone without data, so that replaying it still deletes.
		e.DataKind = DataNone
	}
	e.SetKey(r.OrderKey())
	return e
}

// SetKey sets the order key, which may hold any bytes: a hash replaces a key that is not a valid attribute. An empty
// key changes nothing. SetKey reports false if the event has no space for another extension. Copies of e are not
// affected.
func (e *Event) SetKey(key string) bool {
	if key == "" {
		return true
	}

	e.Extensions = slices.DeleteFunc(slices.Clone(e.Extensions), func(x Extension) bool { return x.Name == ExtensionKey })
	return e.addExtension(ExtensionKey, attributeOrHash(key), ExtensionString) == nil
}

// SetType sets the type. It changes nothing and returns the reason if the value is not a valid attribute.
func (e *Event) SetType(value string) error {
	if value == "" {
		return errors.New("must not be empty")
	}
	if rejected := e.setAttribute("type", value, ExtensionString, new(attributeSet)); rejected != nil {
		return errors.New(rejected.Reason)
	}
	return nil
}

func attributeOrHash(value string) string {
	if value != "" && FitsAttribute(value) {
		return value
	}

	sum := sha256.Sum256([]byte(value))
	return hex.EncodeToString(sum[:16])
}
