package client

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
)

// Delivery is one event of a verified webhook.
type Delivery struct {
	ID, Source string
	// Type is signed only if AttributesSigned is true.
	Type string
	// Mark is a hash of Source and ID, so it is the same at every emitter and in every channel. To recognise duplicates,
	// store it together with a fixed name of your handler.
	Mark string
	// Attributes has all attributes by their CloudEvents names, such as subject, datacontenttype and traceparent.
	Attributes map[string]string
	// AttributesSigned is false in binary mode. There the signature covers only ID, Source, Mark and Data.
	AttributesSigned bool
	Data             []byte
}

func newDelivery(attributes map[string]string, data []byte) Delivery {
	id, source := attributes["id"], attributes["source"]
	sum := sha256.Sum256(append(binary.BigEndian.AppendUint64(nil, uint64(len(source))), source+id...))
	return Delivery{
		ID:         id,
		Source:     source,
		Type:       attributes["type"],
		Mark:       fmt.Sprintf("evt_%x", sum[:16]),
		Attributes: attributes,
		Data:       data,
	}
}

// deliveries parses the events of a webhook request. It recognises a batch by its webhook-id, because the content type is
// not signed.
func deliveries(header http.Header, body []byte, structuredOnly bool) ([]Delivery, error) {
	id := header.Get("Webhook-Id")
	if !strings.HasPrefix(id, "evt_") {
		return batchMode(body)
	}

	var d Delivery
	var err error
	switch {
	case strings.HasPrefix(header.Get("Content-Type"), "application/cloudevents"):
		d, err = structuredMode(body)
	case structuredOnly:
		err = errors.New("binary mode is not accepted: give the emitter webhook.mode: structured")
	default:
		d, err = binaryMode(header, body)
	}

	if err == nil && d.Mark != id {
		err = errors.New("the event does not match webhook-id")
	}
	return []Delivery{d}, err
}

func binaryMode(header http.Header, body []byte) (Delivery, error) {
	attributes := map[string]string{}
	for name := range header {
		if attribute, ok := strings.CutPrefix(strings.ToLower(name), "ce-"); ok {
			value, err := url.PathUnescape(header.Get(name))
			if err != nil {
				return Delivery{}, fmt.Errorf("read attribute: %w", err)
			}
			attributes[attribute] = value
		}
	}

	if contentType := header.Get("Content-Type"); contentType != "" {
		attributes["datacontenttype"] = contentType
	}
	return newDelivery(attributes, body), nil
}

func batchMode(body []byte) (out []Delivery, err error) {
	var texts []json.RawMessage
	if err := json.Unmarshal(body, &texts); err != nil {
		return nil, fmt.Errorf("read batch: %w", err)
	}

	out = make([]Delivery, len(texts))
	for i, text := range texts {
		if out[i], err = structuredMode(text); err != nil {
			return nil, err
		}
	}
	return out, nil
}

func structuredMode(text []byte) (Delivery, error) {
	var members map[string]json.RawMessage
	if err := json.Unmarshal(text, &members); err != nil {
		return Delivery{}, fmt.Errorf("read event: %w", err)
	}

	attributes := map[string]string{}
	for name, value := range members {
		if name != "data" && name != "data_base64" {
			attributes[name] = unquoted(value)
		}
	}

	data := []byte(members["data"])
	if encoded, ok := members["data_base64"]; ok {
		if err := json.Unmarshal(encoded, &data); err != nil {
			return Delivery{}, fmt.Errorf("read data_base64: %w", err)
		}
	} else if contentType := attributes["datacontenttype"]; contentType != "" && !isJSON(contentType) {
		data = []byte(unquoted(data))
	}

	d := newDelivery(attributes, data)
	d.AttributesSigned = true
	return d, nil
}

// unquoted returns the value of a JSON string, and the text of any other JSON value.
func unquoted(value []byte) (s string) {
	if json.Unmarshal(value, &s) != nil {
		return string(value)
	}
	return s
}

func isJSON(contentType string) bool {
	media, _, _ := strings.Cut(strings.ToLower(contentType), ";")
	media = strings.TrimSpace(media)
	return strings.HasSuffix(media, "/json") || strings.HasSuffix(media, "+json")
}
