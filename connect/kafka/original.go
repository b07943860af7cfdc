package kafka

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/connect/internal/binding"
	"penstock/plugin"
)

// The extensions from which the sink restores a record. Each part is URL-encoded. A long value continues in NAME2,
// NAME3 and so on.
//
//	kafkakey       "null", or "=" and the key
//	kafkaheaders   NAME=VALUE&NAME=VALUE in their order; a null value has no "="; absent without headers
//	kafkaenvelope  FORM&BEFORE&AFTER: a value in structured mode without its data, and the name of the data's form
const (
	keyExtension      = "kafkakey"
	headersExtension  = "kafkaheaders"
	envelopeExtension = "kafkaenvelope"
)

// original has the parts of a record that the attributes and the data of its event do not tell.
type original struct {
	key      []byte
	headers  []kgo.RecordHeader
	envelope *envelope
}

func isOriginal(extension string) bool {
	name := strings.TrimRight(extension, "0123456789")
	return name == keyExtension || name == headersExtension || name == envelopeExtension
}

// attach replaces the extensions that the record brought along from an earlier topic.
func (o original) attach(e *plugin.Event) {
	e.Extensions = slices.DeleteFunc(e.Extensions, func(x *plugin.Extension) bool { return isOriginal(x.Name) })
	if o.key == nil {
		setLong(e, keyExtension, "null")
	} else {
		setLong(e, keyExtension, "="+escape(o.key))
	}
	var headers []string
	for _, h := range o.headers {
		if name := url.QueryEscape(h.Key); h.Value != nil {
			headers = append(headers, name+"="+escape(h.Value))
		} else {
			headers = append(headers, name)
		}
	}
	if strings.Join(headers, "") == "" { // one "&" for each header, so that a single one differs from none
		headers = append(headers, "")
	}
	setLong(e, headersExtension, strings.Join(headers, "&"))
	if v := o.envelope; v != nil {
		setLong(e, envelopeExtension, v.form+"&"+escape(v.before)+"&"+escape(v.after))
	}
}

// originalOf reports false if no Kafka source has made the event.
func originalOf(e *plugin.Event) (o original, ok bool) {
	key := long(e, keyExtension)
	if escaped, present := strings.CutPrefix(key, "="); present {
		o.key = unescape(escaped)
	} else if key != "null" {
		return o, false
	}
	switch headers := long(e, headersExtension); {
	case headers == "":
	case strings.Trim(headers, "&") == "":
		o.headers = make([]kgo.RecordHeader, len(headers))
	default:
		for pair := range strings.SplitSeq(headers, "&") {
			name, value, present := strings.Cut(pair, "=")
			h := kgo.RecordHeader{Key: string(unescape(name))}
			if present {
				h.Value = unescape(value)
			}
			o.headers = append(o.headers, h)
		}
	}
	if parts := strings.Split(long(e, envelopeExtension), "&"); len(parts) == 3 && forms[parts[0]] != nil {
		o.envelope = &envelope{parts[0], unescape(parts[1]), unescape(parts[2])}
	}
	return o, true
}

// restore returns the record of an event whose data is value. It returns nil if that record would say something else than
// the event. Any producer can set the extensions, and the channel's types, schema and filters have seen only the event.
func (o original) restore(e *plugin.Event, value []byte) *kgo.Record {
	r := &kgo.Record{Key: o.key, Headers: o.headers, Value: o.envelope.around(value)}
	var reader binding.Settings
	if o.envelope == nil {
		reader.ContentType = "application/octet-stream" // the source may not have looked for an unlabelled envelope
	}
	m, _, structured := reader.Unwrap(messageOf(r))
	if structured != (o.envelope != nil) || !bytes.Equal(m.Data, value) || o.key != nil && orderKeyOf(o.key) != e.OrderKey() {
		return nil
	}
	var told plugin.Event
	reader.Fill(&told, m)
	if cmp.Or(told.Type, e.Type) != e.Type || cmp.Or(told.Subject, e.Subject) != e.Subject || cmp.Or(told.DataSchema, e.DataSchema) != e.DataSchema {
		return nil
	}
	for _, x := range told.Extensions {
		if !isOriginal(x.Name) && !slices.Contains(replacedExtensions, x.Name) && x.Value != e.Extension(x.Name) {
			return nil
		}
	}
	return r
}

// replacedExtensions may differ between a record and its event, because the source or the node sets them.
var replacedExtensions = []string{"partitionkey", "producerid", "producersource", "penstockindex", "penstockordinal", "penstockinvalid"}

func escape(b []byte) string { return url.QueryEscape(string(b)) }

// unescape never returns nil. It keeps a text that escape has not written as it is.
func unescape(text string) []byte {
	if plain, err := url.QueryUnescape(text); err == nil {
		text = plain
	}
	return append([]byte{}, text...)
}

// setLong needs no limit, because the node makes poison of an event with too many extensions.
func setLong(e *plugin.Event, name, value string) {
	for n := 1; value != ""; n++ {
		size := min(len(value), binding.MaxAttributeBytes)
		e.Extensions = append(e.Extensions, &plugin.Extension{Name: partName(name, n), Value: value[:size]})
		value = value[size:]
	}
}

func long(e *plugin.Event, name string) (value string) {
	for n := 1; ; n++ {
		part := e.Extension(partName(name, n))
		value += part
		if len(part) < binding.MaxAttributeBytes {
			return value
		}
	}
}

func partName(name string, n int) string {
	if n == 1 {
		return name
	}
	return name + strconv.Itoa(n)
}

// orderKeyOf returns the partitionkey for a key that is not null.
func orderKeyOf(key []byte) string {
	switch text := binding.Printable(key); {
	case text == "":
		return "base64:"
	case len(text) > binding.MaxAttributeBytes:
		return fmt.Sprintf("sha256:%x", sha256.Sum256(key))
	default:
		return text
	}
}

// envelope is a value in structured mode without its data, which the event has.
type envelope struct {
	form          string
	before, after []byte
}

// forms has the ways in which producers write data into an envelope. With "none", the envelope is the whole value.
var forms = map[string]func(data []byte) []byte{
	"none":   func([]byte) []byte { return nil },
	"json":   func(data []byte) []byte { return data },
	"base64": func(data []byte) []byte { return append(base64.StdEncoding.AppendEncode([]byte(`"`), data), '"') },
	"text":   func(data []byte) []byte { return quote(data, false) },
	"html":   func(data []byte) []byte { return quote(data, true) },
}

func quote(data []byte, escapeHTML bool) []byte {
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(escapeHTML)
	_ = encoder.Encode(string(data)) // a string cannot fail
	return bytes.TrimSpace(out.Bytes())
}

// maxWholeValue limits a value that is kept beside its data, because no form gives its escapes.
const maxWholeValue = 32 << 10

func envelopeOf(value []byte, at binding.Span, data []byte) *envelope {
	before, raw, after := value[:at.From], value[at.From:at.To], value[at.To:]
	for _, form := range [...]string{"none", "json", "base64", "text", "html"} {
		if bytes.Equal(forms[form](data), raw) {
			return &envelope{form, before, after}
		}
	}
	switch {
	case len(value) <= maxWholeValue:
		return &envelope{"none", value, nil}
	case bytes.Contains(before[max(0, len(before)-32):], []byte(`"data_base64"`)):
		return &envelope{"base64", before, after}
	}
	return &envelope{"text", before, after}
}

// around returns the value for an event's data. A nil envelope adds nothing.
func (v *envelope) around(data []byte) []byte {
	if v == nil {
		return data
	}
	return slices.Concat(v.before, forms[v.form](data), v.after)
}
