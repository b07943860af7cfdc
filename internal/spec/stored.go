package spec

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"penstock/internal/secret"
)

// storedEmitter is Emitter with the keys of the stored form, in which batch is called compaction. The stored
// form must never change, because nodes of different versions parse it and compare it byte for byte.
type storedEmitter struct {
	Name         string            `json:"name" yaml:"name"`
	Kind         string            `json:"kind" yaml:"kind"`
	Start        string            `json:"start" yaml:"start"`
	Types        []string          `json:"types,omitempty" yaml:"types"`
	Filter       string            `json:"filter,omitempty" yaml:"filter"`
	Draining     bool              `json:"draining,omitempty" yaml:"draining"`
	IdempotentBy string            `json:"idempotent_by" yaml:"idempotent_by"`
	Batch        Batch             `json:"compaction" yaml:"compaction"`
	Retry        Retry             `json:"retry" yaml:"retry"`
	DeadLetter   DeadLetter        `json:"dead_letter" yaml:"dead_letter"`
	Classes      map[string]string `json:"classes,omitempty" yaml:"classes"`
	Concurrency  int               `json:"concurrency" yaml:"concurrency"`
	Rate         Rate              `json:"rate,omitzero" yaml:"rate,omitempty"`
	Webhook      *Webhook          `json:"webhook,omitempty" yaml:"webhook"`
	File         *File             `json:"file,omitempty" yaml:"file"`
	Stdout       *Stdout           `json:"stdout,omitempty" yaml:"stdout"`
	Plugin       *Plugin           `json:"plugin,omitempty" yaml:"plugin"`
	Queue        *Queue            `json:"queue,omitempty" yaml:"queue"`

	complete bool
}

// Canonical returns the stored form of the channel: JSON with all defaults. The same spec gives the same bytes
// on every node. Nodes of every version accept this form as input.
func (c *Channel) Canonical() []byte {
	full := c.clone()
	full.ApplyDefaults()
	stored := struct {
		Channel
		Emitters []storedEmitter `json:"emitters"`
	}{full, make([]storedEmitter, len(full.Emitters))}
	for i, e := range full.Emitters {
		stored.Emitters[i] = storedEmitter(e)
	}
	b, err := json.Marshal(stored)
	if err != nil { // only a schema that is not JSON can fail, and the parsers reject that
		panic(fmt.Sprintf("spec: marshal channel %q: %v", c.Name, err))
	}
	return b
}

// ParseStored parses the spec in a log entry. Unlike ParseJSON, it rejects the key batch as an older node does,
// because all nodes must make the same decision.
func ParseStored(b []byte) (Channel, error) {
	if HasKey(b, "emitters.batch") {
		return Channel{}, errors.New("parse channel: the stored form has no key batch")
	}
	return ParseJSON(b)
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

// HasReferenceInURL reports whether the URL of a webhook refers to a secret.
func (c *Channel) HasReferenceInURL() bool {
	return slices.ContainsFunc(c.Emitters, func(e Emitter) bool {
		return e.Webhook != nil && secret.HasReference(e.Webhook.URL)
	})
}
