package webhook

import (
	"maps"
	"net/http"
	"slices"
	"strings"

	"penstock/emit/sink"
	"penstock/internal/spec"
)

// spellings maps the canonical names of headers to those on the wire. HTTP ignores their case, but some receivers look them
// up exactly as their specification, or the author of the spec, has written them.
type spellings map[string]string

// spellingsOf returns the names of the headers of Standard Webhooks, of the webhook's scheme, and of those that it names itself.
func spellingsOf(w *spec.Webhook) spellings {
	names := []string{strings.ToLower(HeaderID), strings.ToLower(HeaderTimestamp), strings.ToLower(HeaderSignature)}
	if w.SignsLikeSender() {
		names = append(names, w.SignatureScheme().HeaderNames()...)
	}
	names = slices.Concat(names, slices.Sorted(maps.Keys(w.HeaderFrom)), slices.Sorted(maps.Keys(w.Headers)))

	all := spellings{}
	for _, name := range names {
		all[http.CanonicalHeaderKey(name)] = name
	}
	delete(all, "Host") // net/http writes it from Request.Host
	return all
}

// spell renames the headers of a finished request. It must come last, because Header.Get finds only canonical names. An AWS
// signature stays valid, since it covers the names in lower case.
func (s *Sink) spell(header http.Header, b *sink.Batch) {
	for canonical, name := range s.spellings {
		rename(header, canonical, name)
	}

	if s.inboundHeaders == nil || b.Several() || b.Event(0).StoredHeaders().Scheme == "" {
		return
	}
	for _, name := range s.inboundHeaders() {
		if canonical := http.CanonicalHeaderKey(name); s.spellings[canonical] == "" && s.spec.MayRestore(name) {
			rename(header, canonical, name)
		}
	}
}

func rename(header http.Header, from, to string) {
	values, ok := header[from]
	if !ok || from == to {
		return
	}

	header[to] = values
	delete(header, from)
	if from == "User-Agent" {
		header[from] = nil // otherwise net/http adds its own
	}
}
