// Package binding reads the CloudEvents that brokers carry, in the binary and the structured mode of CloudEvents 1.0.
//
// This package never rejects a message. It drops attributes that the node would reject, and treats a malformed CloudEvent
// as plain data.
package binding

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"penstock/plugin"
)

// MaxAttributeBytes is the node's limit for the value of one attribute.
const MaxAttributeBytes = 4096

// These extensions preserve the ID and source that the original producer gave an event.
const (
	producerID     = "producerid"
	producerSource = "producersource"
)

// Settings has the keys that all sources for brokers share.
type Settings struct {
	Type string `json:"type"`

	// ContentType is the default content type. If it is set, data that does not match its content type is treated as
	// poison.
	ContentType string `json:"content_type"`
	ID          string `json:"id"`
}

// Validate checks the settings. Its error names the invalid key.
func (s Settings) Validate() error {
	if !slices.Contains([]string{"", "position", "producer"}, s.ID) {
		return fmt.Errorf("id: %q is not one of position, producer", s.ID)
	}
	return nil
}

// Message is a broker's message in the terms of CloudEvents.
type Message struct {
	// Attributes holds the headers of binary mode, without their prefix. If a name repeats, the last value wins.
	Attributes  []*plugin.Extension
	ContentType string
	Data        []byte // nil if the message has no data
}

// Fill copies the attributes and data of m into e. The caller must already have set e's ID and source from the message's
// position, and its time and subject from the broker's metadata.
func (s Settings) Fill(e *plugin.Event, m Message) {
	e.Type = s.Type
	e.DataContentType = Printable([]byte(m.ContentType))
	e.Data = m.Data

	var id, source string
	for _, a := range m.Attributes {
		switch value := Printable([]byte(a.Value)); {
		case len(value) > MaxAttributeBytes || !attributeName.MatchString(a.Name):
		case a.Name == "id":
			id = value
		case a.Name == "source":
			source = value
		default:
			setAttribute(e, a.Name, value, a.Kind)
		}
	}

	s.identify(e, id, source)
	if len(e.DataContentType) > MaxAttributeBytes {
		e.DataContentType = ""
	}

	if m.Data == nil {
		return
	}
	e.DataContentType = cmp.Or(e.DataContentType, s.ContentType, "application/json")
	if s.ContentType == "" || len(m.Data) == 0 {
		// The node accepts binary data even if it is empty or turns out not to be JSON.
		e.DataKind = plugin.DataBinary
	}
}

// identify records the producer's ID and source, either as the identity of e or in extensions.
func (s Settings) identify(e *plugin.Event, id, source string) {
	if s.ID == "producer" && id != "" && source != "" {
		e.Id, e.Source = id, source
		return
	}

	// If the extension is already set, the message comes from another Penstock, and id is only a position there.
	if e.Extension(producerID) != "" {
		return
	}

	if id != "" {
		Set(e, producerID, id)
	}
	if source != "" {
		Set(e, producerSource, source)
	}
}

var attributeName = regexp.MustCompile(`^[a-z0-9]{1,64}$`)

func setAttribute(e *plugin.Event, name, value string, kind plugin.ExtensionKind) {
	switch name {
	case "specversion", "data":
	case "type":
		e.Type = cmp.Or(value, e.Type)
	case "subject":
		e.Subject = cmp.Or(value, e.Subject)
	case "dataschema":
		e.DataSchema = value
	case "datacontenttype":
		e.DataContentType = cmp.Or(value, e.DataContentType)
	case "time":
		if validTime(value) {
			e.Time = value
		}
	default:
		Set(e, name, value).Kind = kind
	}
}

// Set adds an extension, or replaces the one of that name.
func Set(e *plugin.Event, name, value string) *plugin.Extension {
	x := &plugin.Extension{Name: name, Value: value}
	e.Extensions = append(slices.DeleteFunc(e.Extensions, func(old *plugin.Extension) bool { return old.Name == name }), x)
	return x
}

// rfc3339 is stricter than package time, which also accepts a single-digit hour and a decimal comma.
var rfc3339 = regexp.MustCompile(`^\d{4}-\d\d-\d\dT([01]\d|2[0-3]):[0-5]\d:([0-5]\d|60)(\.\d+)?(Z|[+-]([01]\d|2[0-3]):[0-5]\d)$`)

func validTime(text string) bool {
	if !rfc3339.MatchString(strings.ToUpper(text)) {
		return false
	}

	_, err := time.Parse(time.DateOnly, text[:len(time.DateOnly)])
	return err == nil
}

// Printable returns b as text. Bytes that cannot be the value of an attribute become "base64:" and their encoding.
func Printable(b []byte) string {
	forbidden := func(r rune) bool {
		return unicode.IsControl(r) || (r > unicode.MaxASCII && unicode.Is(unicode.Noncharacter_Code_Point, r))
	}

	if utf8.Valid(b) && !bytes.ContainsFunc(b, forbidden) {
		return string(b)
	}
	return "base64:" + base64.StdEncoding.EncodeToString(b)
}
