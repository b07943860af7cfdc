package spec

import (
	"maps"
	"strings"

	"penstock/internal/secret"
)

// redacted replaces a value that viewers must not see. In an edit it stands for the stored value, which WithKept puts
// back. Validate rejects it, so that it never overwrites the real value.
const redacted = "REDACTED"

// redactedPath replaces the path of a webhook's URL for everyone but admins. No edit may keep it. It has a space because
// 0.3.0 rejects that in a URL, whereas it would store a plain REDACTED as the new path.
const redactedPath = "/[" + redacted + " path]"

// Redacted returns a copy for viewers. It is ForAdmins without the paths of webhook URLs, because many services hand out
// URLs whose path is the credential.
func (c *Channel) Redacted() Channel {
	out := c.ForAdmins()
	for _, e := range out.Emitters {
		if e.Webhook != nil {
			e.Webhook.URL = redactPath(e.Webhook.URL)
		}
	}
	return out
}

// ForAdmins returns a copy that hides the literal values in the query of webhook URLs, in custom headers and in fields,
// because each may be a credential. References stay visible.
func (c *Channel) ForAdmins() Channel {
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

// Origin returns the scheme, host and port of the webhook's URL, which anyone may see.
func (w *Webhook) Origin() string {
	origin, _, _ := splitURL(w.URL)
	return origin
}

// splitURL divides an address into three parts that add up to it. Unlike url.Parse, it changes no escapes and accepts an
// address that was cut short.
func splitURL(address string) (origin, path, query string) {
	base, _, _ := strings.Cut(address, "?")
	_, afterScheme, _ := strings.Cut(base, "://")
	if slash := strings.Index(afterScheme, "/"); slash >= 0 {
		path = afterScheme[slash:]
	}
	return base[:len(base)-len(path)], path, address[len(base):]
}

// redactPath hides the literal text of a path, and lists its references after the placeholder.
func redactPath(address string) string {
	origin, path, query := splitURL(address)
	if strings.Trim(withoutReferences(path), "/") == "" {
		return address
	}

	shown := redactedPath
	for _, ref := range secret.References(path) {
		shown += "/" + ref
	}
	return origin + shown + query
}
