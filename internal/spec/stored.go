package spec

import (
	"encoding/json"
	"fmt"
	"strings"
)

// Canonical returns the stored form of the channel: JSON with all defaults. The same spec gives the same bytes
// on every node. Nodes compare it byte for byte.
func (c *Channel) Canonical() []byte {
	full := c.clone()
	full.ApplyDefaults()
	b, err := json.Marshal(full)
	if err != nil { // only a schema that is not JSON can fail, and the parsers reject that
		panic(fmt.Sprintf("spec: marshal channel %q: %v", c.Name, err))
	}
	return b
}

// HasKey reports whether a JSON object has a key such as "emitters.webhook.tls", with any value. The path may lead
// through arrays of objects. Like encoding/json, it ignores case.
func HasKey(b []byte, path string) bool {
	objects := make([]map[string]json.RawMessage, 1)
	if json.Unmarshal(b, &objects[0]) != nil {
		_ = json.Unmarshal(b, &objects) // other values have no keys
	}

	first, rest, nested := strings.Cut(path, ".")
	for _, object := range objects {
		for key, value := range object {
			if strings.EqualFold(key, first) && (!nested || HasKey(value, rest)) {
				return true
			}
		}
	}
	return false
}

// ParseOutline reads the outline of a stored spec, and ignores all other keys, so it also accepts the spec of a later
// release. The outline is the channel's name, semantics and order, the names of its sources, the names of its emitters and
// whether they drain, and the names, redrives and origins of its queues. The result is incomplete, and must never be
// applied or compared.
func ParseOutline(stored []byte) (Channel, error) {
	var outline struct {
		Name      string
		Semantics Semantics
		Order     Order
		Sources   []struct{ Name string }
		Emitters  []struct {
			Name     string
			Draining bool
			Queue    *struct {
				Name, Redrive string
				SQS           *struct{}
			}
		}
	}
	if err := json.Unmarshal(stored, &outline); err != nil {
		return Channel{}, fmt.Errorf("parse channel: %w", err)
	}

	c := Channel{Name: outline.Name, Semantics: outline.Semantics, Order: outline.Order}
	for _, source := range outline.Sources {
		c.Sources = append(c.Sources, Source{Name: source.Name})
	}
	for _, e := range outline.Emitters {
		emitter := Emitter{Name: e.Name, Draining: e.Draining}
		if q := e.Queue; q != nil {
			emitter.Queue = &Queue{Name: q.Name, Redrive: q.Redrive}
			if q.SQS != nil {
				emitter.Queue.SQS = &QueueSQS{}
			}
		}
		c.Emitters = append(c.Emitters, emitter)
	}
	return c, nil
}
