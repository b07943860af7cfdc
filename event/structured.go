package event

import (
	"bytes"
	"encoding/base64"
	"strconv"
	"unicode/utf8"

	"penstock/client/jsonscan"
)

// ParseStructured is the inverse of AppendStructured. Unlike ParseHTTP, it keeps the extensions penstockindex
// and penstockordinal. Errors have type *Error. Data aliases b.
func ParseStructured(b []byte) (Event, error) {
	s := newScanner(b, MaxDepth)
	var e Event
	i, err := s.structured(s.Space(0), &e)
	if err != nil {
		return Event{}, err
	}

	if i = s.Space(i); i < len(b) {
		s.Unexpected(i, "the end of the text")
		return Event{}, s.rejection()
	}
	return e, nil
}

// scanner reads CloudEvents in JSON.
type scanner struct{ jsonscan.Scanner }

func newScanner(text []byte, depth int) scanner {
	return scanner{jsonscan.Scanner{Text: text, Depth: depth}}
}

// rejection converts the scanner's error to an Error.
func (s *scanner) rejection() *Error {
	return reject(BadEvent, "", "%s", s.Err.Reason).at(s.Text, s.Err.At)
}

// member is one member of a structured event: where its value starts and ends in the text.
type member struct {
	set        bool
	start, end int
}

// envelope collects members to be interpreted at the end, because datacontenttype may come last.
type envelope struct {
	seen         attributeSet
	specVersion  string
	data, base64 member
}

// structured reads one CloudEvent in the JSON event format that starts at i, and returns the index after it.
func (s *scanner) structured(i int, e *Event) (int, *Error) {
	if i >= len(s.Text) || s.Text[i] != '{' {
		s.Unexpected(i, "a CloudEvent, a JSON object")
		return i, s.rejection()
	}

	var env envelope
	var rejected *Error
	end := s.Object(i, 1, func(key, keyEnd, value int) int {
		valueEnd := s.Value(value, s.Depth) // the envelope does not count towards the depth
		if s.Err != nil {
			return valueEnd
		}
		if rejected = s.member(e, &env, key, keyEnd, value, valueEnd); rejected != nil {
			return s.Fail(value, "rejected")
		}
		return valueEnd
	})
	if rejected != nil {
		return i, rejected
	}
	if s.Err != nil {
		return i, s.rejection()
	}

	if err := env.check(); err != nil {
		return i, err.at(s.Text, i)
	}
	if err := e.checkAttributes(); err != nil {
		return i, err.at(s.Text, i)
	}
	if err := s.takeData(e, &env); err != nil {
		return i, err
	}
	return end, nil
}

// member records one member of a structured event. The scanner has already checked that its value is valid JSON.
func (s *scanner) member(e *Event, env *envelope, key, keyEnd, start, end int) *Error {
	name, ok := attributeText(s.Text[key:keyEnd])
	if !ok {
		return reject(BadEvent, "", "a lone surrogate in an attribute name").at(s.Text, key)
	}
	if len(name) > MaxNameBytes {
		return reject(BadEvent, shown(name), "an attribute name must have at most 64 characters").at(s.Text, key)
	}

	duplicate := func() *Error { return reject(BadEvent, name, "given more than once").at(s.Text, key) }
	switch name {
	case "data":
		if !env.seen.add(attrData) {
			return duplicate()
		}
		env.data = member{true, start, end}
		return nil
	case "data_base64":
		if !env.seen.add(attrBase64) {
			return duplicate()
		}
		env.base64 = member{s.Text[start] != 'n', start, end} // null is absent
		return nil
	}

	value, kind, null, err := s.attribute(start, end)
	if err != nil {
		err.Field = shown(name)
		return err.at(s.Text, start)
	}

	switch {
	case name == "specversion":
		if !env.seen.add(attrSpecVersion) {
			return duplicate()
		}
		if kind != ExtensionString {
			return reject(BadEvent, name, "must be a string").at(s.Text, start)
		}
		env.specVersion = value
	case null:
		// A null attribute is absent, but still counts as given, so {"id": null, "id": "x"} has a duplicate key.
		if _, bit := e.core(name); bit != 0 && !env.seen.add(bit) {
			return duplicate()
		}
		if reason := checkName(name); reason != "" {
			return reject(BadEvent, shown(name), "%s", reason).at(s.Text, key)
		}
	default:
		if err := e.setAttribute(name, value, kind, &env.seen); err != nil {
			return err.at(s.Text, start)
		}
	}
	return nil
}

// attribute decodes the value of an attribute: a string, an integer, a boolean, or null for absent.
func (s *scanner) attribute(start, end int) (value string, kind ExtensionKind, null bool, err *Error) {
	raw := s.Text[start:end]
	switch raw[0] {
	case '"':
		value, ok := attributeText(raw)
		if !ok {
			return "", 0, false, reject(BadEvent, "", "contains a lone surrogate")
		}
		return value, ExtensionString, false, nil
	case 't', 'f':
		return string(raw), ExtensionBoolean, false, nil
	case 'n':
		return "", 0, true, nil
	case '{', '[':
		return "", 0, false, reject(BadEvent, "", "an attribute must be a string, an integer or a boolean, not an object or array")
	}

	n, parseErr := strconv.ParseInt(string(raw), 10, 64)
	if parseErr != nil {
		return "", 0, false, reject(BadEvent, "", "%s is not a 64-bit integer; send it as a string", shown(string(raw)))
	}
	return strconv.FormatInt(n, 10), ExtensionInteger, false, nil
}

// attributeText is unquote, without a copy for the names and values that nearly every event has.
func attributeText(quoted []byte) (string, bool) {
	switch string(quoted) { // compared in place
	case `"specversion"`:
		return "specversion", true
	case `"1.0"`:
		return "1.0", true
	case `"id"`:
		return "id", true
	case `"source"`:
		return "source", true
	case `"type"`:
		return "type", true
	case `"time"`:
		return "time", true
	case `"subject"`:
		return "subject", true
	case `"datacontenttype"`:
		return "datacontenttype", true
	case `"application/json"`:
		return "application/json", true
	case `"data"`:
		return "data", true
	case `"data_base64"`:
		return "data_base64", true
	case `"partitionkey"`:
		return "partitionkey", true
	}
	return unquote(quoted)
}

func (env *envelope) check() *Error {
	switch {
	case env.specVersion == "":
		return reject(BadEvent, "specversion", "is required and must be \"1.0\"")
	case env.specVersion != "1.0":
		return reject(BadEvent, "specversion", "%q is not supported; use \"1.0\"", shown(env.specVersion))
	case env.data.set && env.base64.set:
		return reject(BadEvent, "data", "data and data_base64 are mutually exclusive")
	}
	return nil
}

// takeData sets the data of e. JSON data aliases the input.
func (s *scanner) takeData(e *Event, env *envelope) *Error {
	switch {
	case env.base64.set:
		return s.takeBase64(e, env.base64)
	case !env.data.set:
		return nil
	}

	raw := s.Text[env.data.start:env.data.end]
	media := mediaType{name: "application/json"}
	if e.DataContentType != "" {
		var err error
		if media, err = parseMediaType(e.DataContentType); err != nil {
			return reject(BadEvent, "datacontenttype", "%q is not a valid media type", shown(e.DataContentType)).at(s.Text, env.data.start)
		}
	}

	if media.isJSON() {
		e.Data, e.DataKind = raw, DataJSON
		return nil
	}

	if raw[0] == 'n' { // null is absent
		return nil
	}
	if raw[0] != '"' {
		return reject(BadEvent, "data", "datacontenttype %q is not JSON, so data must be a string (or use data_base64)",
			shown(e.DataContentType)).at(s.Text, env.data.start)
	}
	if !media.isUTF8() {
		return reject(BadEvent, "data", "text in a JSON event is UTF-8, but datacontenttype says %q; use data_base64",
			shown(e.DataContentType)).at(s.Text, env.data.start)
	}

	text, ok := unquote(raw)
	if !ok {
		return reject(BadEvent, "data", "a lone surrogate cannot be UTF-8 text").at(s.Text, env.data.start)
	}
	e.Data, e.DataKind = []byte(text), DataText
	return nil
}

func (s *scanner) takeBase64(e *Event, m member) *Error {
	raw := s.Text[m.start:m.end]
	if raw[0] != '"' {
		return reject(BadEvent, "data_base64", "must be a string").at(s.Text, m.start)
	}

	in := raw[1 : len(raw)-1]
	if bytes.IndexByte(in, '\\') >= 0 { // rare, because base64 needs no escapes
		text, ok := unquote(raw)
		if !ok {
			return reject(BadEvent, "data_base64", "is not valid base64").at(s.Text, m.start)
		}
		in = []byte(text)
	}

	data := make([]byte, base64.StdEncoding.DecodedLen(len(in)))
	n, err := base64.StdEncoding.Decode(data, in)
	if err != nil {
		return reject(BadEvent, "data_base64", "is not valid base64: %v", err).at(s.Text, m.start)
	}
	data = data[:n]
	e.Data, e.DataKind = data, DataBinary
	return nil
}

// takeBody sets the data of e from a binary-mode body.
func (e *Event) takeBody(body []byte, depth int) *Error {
	if len(body) == 0 {
		return nil
	}

	e.Data, e.DataKind = body, DataBinary
	if e.DataContentType == "" {
		return nil
	}

	media, err := parseMediaType(e.DataContentType)
	switch {
	case err != nil:
		return nil // contentMode has rejected it already; kept as bytes
	case media.isJSON():
		if bad := jsonscan.Check(body, depth); bad != nil {
			return reject(BadEvent, "", "%s", bad.Reason).at(body, bad.At)
		}
		e.DataKind = DataJSON
	case media.isText() && utf8.Valid(body):
		e.DataKind = DataText
	}
	return nil
}
