package spec

import (
	"maps"
	"strings"

	"penstock/internal/secret"
)

// redacted replaces a value that viewers must not see. In an edit it stands for the stored value, which WithKept puts
// back. Validate rejects it, so that it never overwrites the real value.
const redacted = "REDACTED"

// Redacted returns a copy for viewers. It hides the literal values in the query of webhook URLs, in custom
// headers and in fields, because each may be a credential. References stay visible.
func (c *Channel) Redacted() Channel {
	out := c.clone()
	for _, e := range out.Emitters {
		w := e.Webhook
		if w == nil {
			continue
		}
		w.URL = redactQuery(w.URL)
		w.Headers = redactValues(w.Headers)
		w.Fields = redactValues(w.Fields)
	}
	return out
}

func redactValues(values map[string]string) map[string]string {
	out := maps.Clone(values)
	for name, value := range out {
		if !secret.HasReference(value) {
			out[name] = redacted
		}
	}
	return out
}

func redactQuery(address string) string {
	base, query, _ := strings.Cut(address, "?")
	if query == "" {
		return address
	}

	params := strings.Split(query, "&")
	for i, param := range params {
		name, value, _ := strings.Cut(param, "=")
		switch {
		case validSecret(value):
		case strings.Trim(value, "=") == "": // a bare token, perhaps with base64 padding
			params[i] = redacted
		default:
			params[i] = name + "=" + redacted
		}
	}
	return base + "?" + strings.Join(params, "&")
}
