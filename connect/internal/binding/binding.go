// Package binding reads the CloudEvents that brokers carry, in the binary and the structured mode of CloudEvents 1.0.
//
// A message is never rejected here. An attribute that the node would reject is left out, and a message that only
// claims to be a CloudEvent is plain data.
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

// The extensions that keep the identity which the first producer gave to an event.
const (
	producerID     = "producerid"
	producerSource = "producersource"
)

// Settings has the keys that all sources for brokers share.
type Settings struct {
	Type string `json:"type"`
	// ContentType, if set, also makes poison of data that does not fit its content type.
	ContentType string `json:"content_type"`
	ID          string `json:"id"`
}

// Validate names the key that is wrong.
func (s Settings) Validate() error {
	if !slices.Contains([]string{"", "position", "producer"}, s.ID) {
		return fmt.Errorf("id: %q is not one of position, producer", s.ID)
	}
	return nil
}

// Message is a broker's message in the terms of CloudEvents.
type Message struct {
	// Attributes has the headers of binary mode, without their prefix. The last of a name counts.
	Attributes  []*plugin.Extension
	ContentType string
	Data        []byte // nil is no data
}

// Fill completes an event that has the message's position as id and source, and the broker's time and subject.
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
		e.DataKind = plugin.DataBinary // the node keeps such data even if it is empty, or not JSON after all
	}
}

func (s Settings) identify(e *plugin.Event, id, source string) {
	if s.ID == "producer" && id != "" && source != "" {
		e.Id, e.Source = id, source
		return
	}
	if e.Extension(producerID) != "" { // the message comes from another Penstock, and id is only a position there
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

// rfc3339 is stricter than package time, which also takes one digit for the hour, and a comma.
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
		return unicode.IsControl(r) || r > unicode.MaxASCII && unicode.Is(unicode.Noncharacter_Code_Point, r)
	}
	if utf8.Valid(b) && !bytes.ContainsFunc(b, forbidden) {
		return string(b)
	}
	return "base64:" + base64.StdEncoding.EncodeToString(b)
}
