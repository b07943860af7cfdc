package spec

import (
	"encoding/json"
	"maps"
	"net/http"
	"regexp"
	"slices"
)

// MaxHeadersFrom limits the headers that a webhook takes from an event.
const MaxHeadersFrom = 16

// Transform holds the expressions that build what an emitter sends. They are plain text here, like a Selection's filter.
// An empty one changes nothing. Unlike a Selection, the present Transform applies to all events, whenever they were accepted.
type Transform struct {
	Data    string            // the key transform
	Path    string            // webhook.path
	Headers map[string]string // webhook.header_from

	// ContentType is webhook.content_type, which decides how the value of Data is encoded.
	ContentType string
	// DeliverAt is the key deliver_at. It says when the event is sent, and fails in the same way as the others.
	DeliverAt string
	// SkipsMessages is set for a queue. Whoever sends a message through the SQS port expects workers to get its body.
	SkipsMessages bool
}

// Transformation returns the emitter's expressions other than its filter. The result shares its map with e.
func (e *Emitter) Transformation() Transform {
	t := Transform{Data: e.Transform, DeliverAt: e.DeliverAt, SkipsMessages: e.Queue != nil}
	if e.Webhook != nil {
		t.ContentType = e.Webhook.ContentType
		t.Path = e.Webhook.Path
		t.Headers = e.Webhook.HeaderFrom
	}
	return t
}

// WithoutTime returns the expressions that an attempt needs.
func (t Transform) WithoutTime() Transform {
	t.DeliverAt = ""
	return t
}

// Transforms reports whether the emitter has an expression other than its filter.
func (e *Emitter) Transforms() bool { return !e.Transformation().Empty() }

// TransformNeedsVerdict reports whether a failing transform could take an event out of a batch with other events. Only a
// committed verdict may do that, because the batch must have the same members at every attempt.
func (e *Emitter) TransformNeedsVerdict() bool { return e.Transforms() && e.Batch.Events > 1 }

// Empty reports whether t has no expression.
func (t Transform) Empty() bool { return t.Data == "" && t.DeliverAt == "" && !t.BuildsRequest() }

// BuildsRequest reports whether t builds a path or headers.
func (t Transform) BuildsRequest() bool { return t.Path != "" || len(t.Headers) > 0 }

// Equal reports whether both have the same settings.
func (t Transform) Equal(o Transform) bool {
	sameBody := t.Data == o.Data && t.ContentType == o.ContentType && t.SkipsMessages == o.SkipsMessages
	return sameBody && t.Path == o.Path && t.DeliverAt == o.DeliverAt && maps.Equal(t.Headers, o.Headers)
}

func (e *Emitter) validateTransform(p *problems, path string) {
	t := e.Transformation()
	p.expression(path+".transform", t.Data)
	p.expression(path+".webhook.path", t.Path)
	if e.Keys != "" {
		checkKey(p, path+".keys", e, &e.Keys)
	}
	if t.Data != "" && e.Plugin != nil && e.Plugin.appliesChanges() {
		p.add(path+".transform", "cannot be used with plugin.config.apply, which needs each change as the source has written it")
	}
	if len(t.Headers) > 0 {
		e.Webhook.validateHeaderFrom(p, path+".webhook.header_from")
	}
}

func (p *problems) expression(path, text string) {
	if len(text) > MaxFilterBytes {
		p.add(path, "%d bytes, more than %d", len(text), MaxFilterBytes)
	}
}

// appliesChanges reports whether g is the PostgreSQL connector in the mode that keeps copies of tables.
func (g *Plugin) appliesChanges() bool {
	var config struct{ Apply map[string]json.RawMessage }
	isPostgres := g.Connector == "postgres" || (g.Connector == "" && g.Name == "postgres")
	return isPostgres && json.Unmarshal(g.Config, &config) == nil && len(config.Apply) > 0
}

// These match the names of headers that an event must not choose. The names come from foldHeader.
var (
	penstockHeader = regexp.MustCompile(`^(ce-|webhook-|penstock-|traceparent$|tracestate$|user-agent$)`)
	framingHeader  = regexp.MustCompile(`^(content-|expect$|keep-alive$|http2-settings$|max-forwards$|sec-)`)
	routingHeader  = regexp.MustCompile(`forwarded|override|(^|-)(host|ip|url|uri|method)$|^(via|origin|destination|proxy)$|^(proxy|x-(original|rewrite|envoy|middleware|amz))-`)
	identityHeader = regexp.MustCompile(`(^|-)(auth|authenticated|signature|hmac|jwt|credentials?|impersonate)(-|$)|remote-user|client-cert`)
)

func (w *Webhook) validateHeaderFrom(p *problems, path string) {
	if len(w.HeaderFrom) > MaxHeadersFrom {
		p.add(path, "%d, more than %d", len(w.HeaderFrom), MaxHeadersFrom)
		return
	}

	taken := map[string]bool{}
	for name := range w.Headers {
		taken[foldHeader(name)] = true
	}

	for _, name := range sortedKeys(w.HeaderFrom) {
		lower := foldHeader(name)
		switch {
		case !headerName.MatchString(name):
			p.add(path, "%q is not a valid header name", name)
		case slices.Contains(ownHeaders, http.CanonicalHeaderKey(lower)), penstockHeader.MatchString(lower):
			p.add(path, "%q is set by Penstock", name)
		case framingHeader.MatchString(lower), routingHeader.MatchString(lower):
			p.add(path, "%q can change how a request is read or where it goes, so an event must not choose it", name)
		case credential.MatchString(lower), identityHeader.MatchString(lower):
			p.add(path, "%q carries a credential, so an event must not choose it; use headers with a reference", name)
		case taken[lower]:
			p.add(path, "%q is set twice, here or in headers", name)
		case w.HeaderFrom[name] == "":
			p.add(path+"["+name+"]", "is empty; want an expression such as event.id")
		default:
			p.expression(path+"["+name+"]", w.HeaderFrom[name])
		}
		taken[lower] = true
	}
}
