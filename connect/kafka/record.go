package kafka

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"net/url"
	"strconv"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/plugin"
)

// The names of the headers are those of the Kafka protocol binding for CloudEvents 1.0.

// eventOf leaves validation to the node, which keeps an unusable record as poison.
func (c *sourceConfig) eventOf(r *kgo.Record, uri string) *plugin.Event {
	e := &plugin.Event{
		Id:     partition{r.Topic, r.Partition}.String() + "/" + strconv.FormatInt(r.Offset, 10),
		Source: uri, Type: c.Type, DataContentType: c.ContentType, Data: r.Value,
	}
	if t := r.Timestamp.UTC(); t.Unix() > 0 && t.Year() <= 9999 {
		e.Time = t.Format(time.RFC3339Nano)
	}
	for _, h := range r.Headers {
		if field := attributeOf(e, h.Key); field != nil && len(h.Value) > 0 {
			*field = printable(h.Value)
		}
	}
	if c.Headers && len(r.Headers) > 0 {
		all := url.Values{}
		for _, h := range r.Headers {
			all.Add(h.Key, string(h.Value))
		}
		e.Extensions = append(e.Extensions, &plugin.Extension{Name: "kafkaheaders", Value: all.Encode()})
	}
	if len(r.Key) > 0 {
		e.Extensions = append(e.Extensions, &plugin.Extension{Name: "partitionkey", Value: printable(r.Key)})
	}
	return e
}

// attributeOf returns nil for ce_id and ce_source, because the record's coordinates identify the event.
func attributeOf(e *plugin.Event, header string) *string {
	switch header {
	case "ce_type":
		return &e.Type
	case "ce_subject":
		return &e.Subject
	case "ce_time":
		return &e.Time
	case "ce_dataschema":
		return &e.DataSchema
	case "content-type":
		return &e.DataContentType
	}
	return nil
}

// printable encodes bytes that cannot be the value of an attribute.
func printable(b []byte) string {
	forbidden := func(r rune) bool {
		return unicode.IsControl(r) || r > unicode.MaxASCII && unicode.Is(unicode.Noncharacter_Code_Point, r)
	}
	if utf8.Valid(b) && !bytes.ContainsFunc(b, forbidden) {
		return string(b)
	}
	return "base64:" + base64.StdEncoding.EncodeToString(b)
}

// recordOf gives an event without an order key the default key, which may be empty.
func (c *sinkConfig) recordOf(e *plugin.Event, defaultKey string) (r *kgo.Record, err error) {
	r = &kgo.Record{Topic: c.Topic, Value: e.Data}
	if key := cmp.Or(e.OrderKey(), defaultKey); key != "" {
		r.Key = []byte(key)
	}
	header := func(name, value string) {
		if value != "" {
			r.Headers = append(r.Headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
		}
	}
	if c.Mode == "structured" {
		header("content-type", "application/cloudevents+json")
		r.Value, err = e.AppendJSON(nil)
		return r, err
	}
	contentType := e.DataContentType
	if contentType == "" && e.DataKind == plugin.DataJSON {
		contentType = "application/json"
	}
	header("content-type", contentType)
	header("ce_specversion", "1.0")
	header("ce_id", e.Id)
	header("ce_source", e.Source)
	header("ce_type", e.Type)
	header("ce_subject", e.Subject)
	header("ce_time", e.Time)
	header("ce_dataschema", e.DataSchema)
	for _, x := range e.Extensions {
		header("ce_"+x.Name, x.Value)
	}
	return r, nil
}
