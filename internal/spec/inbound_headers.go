package spec

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
)

// maxInboundHeaders bounds the names in inbound.headers.
const maxInboundHeaders = 16

// StoredHeaders returns the names of the headers that are stored with each webhook. A name may appear twice.
func (in *Inbound) StoredHeaders() []string {
	return slices.Concat(in.SignatureScheme().Headers, in.Headers)
}

// IDHeaders returns the lower-case names of the headers by which a handler may detect a duplicate.
func (in *Inbound) IDHeaders() []string {
	names := []string{strings.ToLower(in.ID.Header), strings.ToLower(in.SignatureScheme().EventIDHeader)}
	return slices.DeleteFunc(names, func(name string) bool { return name == "" })
}

// MayRestore reports whether the emitter may send a stored header of that name. It repeats the checks of inbound.headers,
// because an event from a backup or a preview has not passed them.
func (w *Webhook) MayRestore(name string) bool {
	// A configured name stays reserved even for an event that gives header_from no value.
	folded := foldHeader(name)
	for _, configured := range []map[string]string{w.Headers, w.HeaderFrom} {
		for other := range configured {
			if foldHeader(other) == folded {
				return false
			}
		}
	}

	scheme := w.SignatureScheme()
	if containsHeader(scheme.Headers, name) {
		return true
	}
	return !scheme.usesHeader(name) && scheme.whyNotStored(name) == ""
}

// overriddenHeaders returns the names in webhook.headers that keep a stored header from being restored. The channel's
// inbound part may be nil.
func (w *Webhook) overriddenHeaders(in *Inbound) []string {
	if in == nil || in.Scheme != w.SignatureScheme().Name {
		return nil
	}

	var names []string
	for _, name := range sortedKeys(w.Headers) {
		sameHeader := func(stored string) bool { return foldHeader(stored) == foldHeader(name) }
		if slices.ContainsFunc(in.StoredHeaders(), sameHeader) {
			names = append(names, name)
		}
	}
	return names
}

// whyNotStored returns the reason why a header must not be stored with a webhook of this scheme, or "" if it may be.
func (s Scheme) whyNotStored(name string) string {
	folded := foldHeader(name)
	switch {
	case containsHeader(s.Headers, name):
		return ""
	case !headerName.MatchString(name), strings.Contains(name, "*"):
		return "is not the exact name of a header"
	case s.authenticatesWith(name), credential.MatchString(folded), identityHeader.MatchString(folded):
		return neverStored
	case s.InboundOnly():
		// No emitter restores these headers, so they cannot affect a request.
		return ""
	case slices.Contains(ownHeaders, http.CanonicalHeaderKey(folded)), penstockHeader.MatchString(folded), folded == "accept-encoding":
		return "is set by Penstock"
	case framingHeader.MatchString(folded), routingHeader.MatchString(folded):
		return "can change how a request is read or where it goes, so a sender must not choose it"
	}
	return ""
}

const neverStored = "carries a credential or a signature, and those are never stored"

// authenticatesWith reports whether the header is certain to hold a credential, or the signature of this scheme.
func (s Scheme) authenticatesWith(name string) bool {
	// GitHub and Meta send a second signature, made with SHA-1, in X-Hub-Signature.
	signatures := []string{s.HMAC.Header, s.Newer.Signature, "Svix-Signature", "X-Hub-Signature"}
	credentials := []string{s.SecretHeader, "Authorization", "Proxy-Authorization", "Cookie"}
	return containsHeader(signatures, name) || containsHeader(credentials, name)
}

func (in *Inbound) validateHeaders(p *problems) {
	if len(in.Headers) > maxInboundHeaders {
		p.add("inbound.headers", "%d headers, more than the limit of %d", len(in.Headers), maxInboundHeaders)
		return
	}

	scheme := in.SignatureScheme()
	for i, name := range in.Headers {
		if reason := scheme.whyNotStored(name); reason != "" {
			p.add(fmt.Sprintf("inbound.headers[%d]", i), "%.64q %s", name, reason)
		}
	}
}

var hyphenate = strings.NewReplacer("_", "-", ".", "-")

// foldHeader returns a header's name in lower case, with - in place of _ and . because some servers do not tell these apart.
func foldHeader(name string) string { return hyphenate.Replace(strings.ToLower(name)) }

func containsHeader(names []string, name string) bool {
	return slices.ContainsFunc(names, func(other string) bool { return strings.EqualFold(other, name) })
}
