package spec

import (
	"strings"

	"penstock/internal/secret"
)

// maxFields bounds webhook.fields.
const maxFields = 16

// SendsPlainData reports whether the body of a request is only the data, without the attributes of CloudEvents.
func (w *Webhook) SendsPlainData() bool { return w.Mode == ModePlain || w.SignsLikeSender() }

// SingleEventKey returns a key of the webhook that needs one event in each request, or "" if it has none.
func (w *Webhook) SingleEventKey() string {
	if w.Path != "" {
		return "path"
	}
	if len(w.HeaderFrom) > 0 {
		return "header_from"
	}
	if w.SignsLikeSender() {
		return "scheme"
	}
	if len(w.Fields) > 0 {
		return "fields"
	}
	if EncodingOf(w.ContentType) != EncodingJSON {
		return "content_type"
	}
	return ""
}

// validateRequest checks the keys that shape a request. path is that of the emitter.
func (e *Emitter) validateRequest(p *problems, path string) {
	w := e.Webhook

	// GET is not among the allowed methods, because net/http would resend it by itself.
	if w.Method != "" {
		checkKey(p, path+".webhook.method", w, &w.Method)
	}
	if key := w.SingleEventKey(); key != "" && e.Batch.Events != 1 {
		p.add(path+".webhook."+key, "needs batch.events: 1")
	}

	e.validateContentType(p, path+".webhook")
	w.validateSigning(p, path+".webhook")
	w.validateFields(p, path+".webhook.fields")
}

// validateFields checks webhook.fields. It never quotes a value, because errors reach the audit trail.
func (w *Webhook) validateFields(p *problems, path string) {
	if len(w.Fields) > maxFields {
		p.add(path, "%d, more than %d", len(w.Fields), maxFields)
		return
	}
	if len(w.Fields) > 0 && !w.SendsPlainData() {
		p.add(path, "needs mode: plain, because the body could otherwise be a whole CloudEvent")
	}

	pointers := sortedKeys(w.Fields)
	for _, pointer := range pointers {
		p.pointer(path, pointer)
		if len(pointer) > maxPointer {
			continue
		}
		for _, outer := range pointers {
			if strings.HasPrefix(pointer, outer+"/") {
				p.add(path, "%q is inside %q, which is a string", pointer, outer)
			}
		}

		value := w.Fields[pointer]
		at := path + "[" + pointer + "]"
		switch {
		case value == redacted && p.edit:
		case value == redacted:
			p.add(at, wasRedacted)
		case len(value) > maxText:
			p.add(at, "%d bytes, more than %d", len(value), maxText)
		case strings.Contains(withoutReferences(value), "${"):
			p.add(at, "contains a malformed reference; want ${env:NAME} or ${file:/path}")
		case credential.MatchString(pointer[strings.LastIndex(pointer, "/")+1:]) && !secret.HasReference(value):
			p.add(at, "contains a credential: use a reference, ${env:NAME} or ${file:/path}")
		}
	}
}
