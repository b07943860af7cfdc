package kafka

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/connect/internal/binding"
	"penstock/plugin"
)

// The names of the headers are those of the Kafka protocol binding for CloudEvents 1.0.

// eventOf returns the event for a record. name is that of its partition in the offsets.
func (c *sourceConfig) eventOf(r *kgo.Record, name, uri string) *plugin.Event {
	e := &plugin.Event{Id: name + "/" + strconv.FormatInt(r.Offset, 10), Source: uri}
	if t := r.Timestamp.UTC(); t.Unix() > 0 && t.Year() <= 9999 {
		e.Time = t.Format(time.RFC3339Nano)
	}

	m, data, structured := c.Unwrap(messageOf(r))
	c.Fill(e, m)
	if r.Key != nil {
		binding.Set(e, "partitionkey", orderKeyOf(r.Key))
	}

	o := original{key: r.Key, headers: r.Headers}

	// Always keep the CloudEvents headers. Their content is in the event anyway, and a mirror needs them.
	if !c.Headers {
		o.headers = slices.DeleteFunc(slices.Clone(r.Headers), func(h kgo.RecordHeader) bool {
			name := strings.ToLower(h.Key)
			return (name != "content-type" && !strings.HasPrefix(name, "ce_")) || isOriginal(strings.TrimPrefix(name, "ce_"))
		})
	}
	if structured {
		o.envelope = envelopeOf(r.Value, data, m.Data)
	}
	o.attach(e)
	return e
}

// messageOf reads the CloudEvents headers of a record. Like the SDKs, it ignores the case of their names.
func messageOf(r *kgo.Record) binding.Message {
	m := binding.Message{Data: r.Value}
	for _, h := range r.Headers {
		name := strings.ToLower(h.Key)
		if attribute, ok := strings.CutPrefix(name, "ce_"); ok && h.Value != nil {
			m.Attributes = append(m.Attributes, &plugin.Extension{Name: attribute, Value: string(h.Value)})
		} else if name == "content-type" {
			m.ContentType = string(h.Value)
		}
	}
	return m
}

// recordOf converts an event to a record. An event without an order key gets defaultKey, which may be empty.
func (c *sinkConfig) recordOf(e *plugin.Event, defaultKey string) (r *kgo.Record, err error) {
	r = &kgo.Record{Topic: c.Topic, Value: e.Data}
	if r.Value == nil && e.DataKind != plugin.DataNone {
		r.Value = []byte{} // null would delete the key
	}

	o, fromKafka := originalOf(e)
	if fromKafka && c.Mode == "original" {
		if restored := o.restore(e, r.Value); restored != nil {
			restored.Topic = c.Topic
			return restored, nil
		}
	}

	if key := cmp.Or(e.OrderKey(), defaultKey); o.key != nil && key == orderKeyOf(o.key) {
		r.Key = o.key
	} else if key != "" {
		r.Key = []byte(key)
	}

	if c.Mode == "structured" {
		r.Headers = []kgo.RecordHeader{{Key: "content-type", Value: []byte(binding.StructuredType)}}
		r.Value, err = e.AppendJSON(nil)
		return r, err
	}

	r.Headers = binaryHeaders(e)
	return r, nil
}

func binaryHeaders(e *plugin.Event) (headers []kgo.RecordHeader) {
	contentType := e.DataContentType
	if contentType == "" && e.DataKind == plugin.DataJSON {
		contentType = "application/json"
	}

	for _, a := range [...][2]string{
		{"content-type", contentType}, {"ce_specversion", "1.0"}, {"ce_id", e.Id}, {"ce_source", e.Source}, {"ce_type", e.Type},
		{"ce_subject", e.Subject}, {"ce_time", e.Time}, {"ce_dataschema", e.DataSchema},
	} {
		if a[1] != "" {
			headers = append(headers, kgo.RecordHeader{Key: a[0], Value: []byte(a[1])})
		}
	}

	for _, x := range e.Extensions {
		headers = append(headers, kgo.RecordHeader{Key: "ce_" + x.Name, Value: append([]byte{}, x.Value...)})
	}
	return headers
}
