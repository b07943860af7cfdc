package spec

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"penstock/internal/secret"
)

// storedEmitter is Emitter with the keys of the stored form, in which batch is called compaction. The stored
// form must never change, because nodes of different versions parse it and compare it byte for byte.
type storedEmitter struct {
	Name         string            `json:"name" yaml:"name"`
	Kind         string            `json:"kind" yaml:"kind"`
	Start        string            `json:"start" yaml:"start"`
	IdempotentBy string            `json:"idempotent_by" yaml:"idempotent_by"`
	Compaction   Compaction        `json:"compaction" yaml:"compaction"`
	Retry        Retry             `json:"retry" yaml:"retry"`
	DeadLetter   DeadLetter        `json:"dead_letter" yaml:"dead_letter"`
	Classes      map[string]string `json:"classes,omitempty" yaml:"classes"`
	Concurrency  int               `json:"concurrency" yaml:"concurrency"`
	Webhook      *Webhook          `json:"webhook,omitempty" yaml:"webhook"`
	File         *File             `json:"file,omitempty" yaml:"file"`
	Stdout       *Stdout           `json:"stdout,omitempty" yaml:"stdout"`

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

// ParseStored parses the spec in a log entry. Unlike ParseJSON, it rejects keys that an older node would
// reject, because all nodes must make the same decision. allowTLS says that all nodes know webhook.tls.
func ParseStored(b []byte, allowTLS bool) (Channel, error) {
	var newer struct {
		Emitters []struct {
			Batch   json.RawMessage
			Webhook struct{ TLS json.RawMessage }
		}
	}
	_ = json.Unmarshal(b, &newer) // ParseJSON reports malformed input
	for _, e := range newer.Emitters {
		if e.Batch != nil {
			return Channel{}, errors.New("parse channel: the stored form has no key batch")
		}
		if e.Webhook.TLS != nil && !allowTLS {
			return Channel{}, errors.New("parse channel: webhook.tls needs a higher feature level")
		}
	}
	return ParseJSON(b)
}

// UsesWebhookSecrets reports whether a webhook has TLS settings or a reference in its URL. Older nodes support
// neither.
func (c *Channel) UsesWebhookSecrets() bool {
	return slices.ContainsFunc(c.Emitters, func(e Emitter) bool {
		return e.Webhook != nil && (e.Webhook.TLS != WebhookTLS{} || secret.HasReference(e.Webhook.URL))
	})
}
