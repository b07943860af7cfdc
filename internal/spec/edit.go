package spec

import (
	"errors"
	"maps"
	"slices"
	"strings"
)

// An edit is a spec that a client has made from the ForAdmins form of the stored one. It may keep a value that its
// author cannot see. The author must neither learn that value nor send it elsewhere.

// ValidateEdit is Validate for an edit: it accepts REDACTED. Only the result of WithKept may be stored.
func (c *Channel) ValidateEdit() error { return c.validate(&problems{edit: true}) }

// KeepsValues reports whether the edit has REDACTED in place of a value.
func (c *Channel) KeepsValues() bool {
	return len(c.RedactedPaths()) > 0
}

// RedactedPaths returns the paths of the fields that have REDACTED in place of a value.
func (c *Channel) RedactedPaths() []string {
	var paths []string
	for _, e := range c.Emitters {
		if e.Webhook == nil {
			continue
		}
		for _, field := range e.Webhook.keptFields() {
			paths = append(paths, joinPath("emitters", e.Name)+".webhook."+field)
		}
	}
	return paths
}

// keptFields returns the paths of the fields that have REDACTED, below the webhook.
func (w *Webhook) keptFields() (fields []string) {
	if _, query, _ := strings.Cut(w.URL, "?"); strings.Contains(query, redacted) || strings.Contains(w.URL, redactedPath) {
		fields = append(fields, "url")
	}
	fields = append(fields, keptIn("headers", w.Headers)...)
	fields = append(fields, keptIn("fields", w.Fields)...)
	return fields
}

// keptIn returns the paths of the values that are REDACTED, in the map at path.
func keptIn(path string, values map[string]string) (paths []string) {
	for _, name := range sortedKeys(values) {
		if values[name] == redacted {
			paths = append(paths, path+"["+name+"]")
		}
	}
	return paths
}

// WithKept returns a copy of the edit that has the stored value in place of each REDACTED, and inherited keys. stored is
// zero for a new channel. It fails if a place has no stored value, or if an emitter keeps a value but changes its URL or path. The
// error has the form of Validate's, and quotes no value.
func (c *Channel) WithKept(stored *Channel) (Channel, error) {
	out := c.clone()
	out.InheritKeys(stored)

	p := &problems{}
	for _, e := range out.Emitters {
		if e.Webhook == nil || len(e.Webhook.keptFields()) == 0 {
			continue
		}

		var old *Webhook
		if i := slices.IndexFunc(stored.Emitters, func(s Emitter) bool { return s.Name == e.Name }); i >= 0 {
			old = stored.Emitters[i].Webhook
		}
		e.Webhook.keep(p, joinPath("emitters", e.Name)+".webhook.", old)
	}
	return out, errors.Join(p.list...)
}

const nothingToKeep = "has " + redacted + ", but no value is stored at this place; use the real value or a reference"

// keep fills in the values of old, which is nil for a new webhook. path ends with a dot.
func (w *Webhook) keep(p *problems, path string, old *Webhook) {
	fields := w.keptFields()
	if old == nil {
		for _, field := range fields {
			p.add(path+field, nothingToKeep)
		}
		return
	}

	// A kept value must not be sent anywhere else, so neither the URL nor the path may change.
	w.URL = withKeptQuery(w.URL, old.URL)
	if w.URL != old.URL {
		p.add(path+"url", "differs from the stored URL, so the emitter cannot keep a value; replace %s in %s by the real value or a reference",
			redacted, strings.Join(fields, ", "))
		return
	}
	if w.Path != old.Path {
		p.add(path+"path", "differs from the stored path, so the emitter cannot keep a value; replace %s in %s by the real value or a reference",
			redacted, strings.Join(fields, ", "))
		return
	}

	w.Headers = withKeptValues(p, path+"headers", w.Headers, old.Headers)
	w.Fields = withKeptValues(p, path+"fields", w.Fields, old.Fields)
}

// withKeptValues returns a copy of the map at path that has the stored value of the same name for each REDACTED.
func withKeptValues(p *problems, path string, values, stored map[string]string) map[string]string {
	out := maps.Clone(values)
	for _, name := range sortedKeys(out) {
		switch value, ok := stored[name]; {
		case out[name] != redacted:
		case ok:
			out[name] = value
		default:
			p.add(path+"["+name+"]", nothingToKeep)
		}
	}
	return out
}

// withKeptQuery restores each parameter that is still as redactQuery has shown it, and in the same place.
func withKeptQuery(address, stored string) string {
	split := func(address string) []string {
		_, query, _ := strings.Cut(address, "?")
		return strings.Split(query, "&")
	}

	base, _, hasQuery := strings.Cut(address, "?")
	params := split(address)
	shown := split(redactQuery(stored))
	values := split(stored)
	if !hasQuery || len(params) != len(shown) {
		return address
	}

	for i := range params {
		if params[i] == shown[i] {
			params[i] = values[i]
		}
	}
	return base + "?" + strings.Join(params, "&")
}

// EditDiff is Diff(stored, full) for the author of an edit, where full is the result of WithKept. It takes the values
// from the ForAdmins form of stored and from the edit, so it cannot show a kept or a former secret.
func EditDiff(stored, edit, full *Channel) []Change {
	changed := map[string]bool{}
	for _, c := range Diff(stored, full) {
		changed[c.Path] = true
	}
	return slices.DeleteFunc(Diff(forAdminsOrNil(stored), edit), func(c Change) bool { return !changed[c.Path] })
}
