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
