package spec

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"
	"unicode"
)

// The names of the signature schemes.
const (
	SchemeGitHub   = "github"
	SchemeStripe   = "stripe"
	SchemeSlack    = "slack"
	SchemeShopify  = "shopify"
	SchemeMeta     = "meta"
	SchemeZoom     = "zoom"
	SchemeStandard = "standard-webhooks"
	SchemeHMAC     = "hmac"
	SchemeShared   = "shared-secret"
)

// Handshake says how a sender tests a URL before it sends webhooks there. The zero value means that any 200 will do.
type Handshake uint8

const (
	// HandshakeEcho is a signed POST whose challenge must be returned.
	HandshakeEcho Handshake = iota + 1
	// HandshakeHMAC is a signed POST whose challenge must be returned with its HMAC.
	HandshakeHMAC
	// HandshakeVerifyToken is a GET with a verify token, whose challenge must be returned.
	HandshakeVerifyToken
)

// Scheme says how one kind of sender signs and labels its webhooks. Inbound webhooks are verified by it, and webhook
// emitters sign by it. Its slices are shared, and must not be changed.
type Scheme struct {
	Name string
	HMAC HMAC

	// ID and Type list where the sender puts the id and the type. The first place with a value counts.
	ID, Type []Selector

	// IDFromBody means that the sender has no id, but puts the event's time into the body, so equal bodies are duplicates.
	IDFromBody bool

	// VariesRetries means that the sender guarantees its ids, but may change the body when it retries.
	VariesRetries bool

	// EventIDHeader is a stored header by which handlers may also detect duplicates.
	EventIDHeader string

	// Headers names the other headers that carry context. They are stored with the event.
	Headers []string

	// Newer has the names that the sender uses for some of its webhooks, instead of the usual ones or beside them.
	Newer NewerHeaders

	// SecretHeader is the header with a shared secret. If it is empty, that secret is the Basic password.
	SecretHeader string

	Handshake Handshake

	// EmptyResponse means that the sender acts on the body of a response, so it must not get a receipt.
	EmptyResponse bool

	// retriesFor is how long the sender may retry a webhook, whether automatically or on a user's request.
	retriesFor Duration
}

// NewerHeaders is a second set of names for a sender's headers. ID and Type also come last in the scheme's lists. Type is a
// stored header too, which tells an emitter that the webhook had this set.
type NewerHeaders struct{ Signature, ID, Type string }

// schemes follows each sender's documentation, which docs/reference/events.md links.
var schemes = []Scheme{
	{
		Name: SchemeGitHub,
		HMAC: HMAC{Header: "X-Hub-Signature-256", Prefix: "sha256="},
		ID:   []Selector{{Header: "X-GitHub-Delivery"}},
		Type: []Selector{{Header: "X-GitHub-Event"}},
		Headers: []string{
			"X-GitHub-Hook-ID", "X-GitHub-Hook-Installation-Target-ID", "X-GitHub-Hook-Installation-Target-Type",
			"X-GitHub-Enterprise-Host", "X-GitHub-Enterprise-Version",
		},
		retriesFor: Duration(72 * time.Hour),
	},
	{
		Name: SchemeStripe,

		// Only v1 signatures count, which prevents a downgrade.
		HMAC:          HMAC{Header: "Stripe-Signature", Prefix: "v1=", TimestampPrefix: "t=", Signed: "{timestamp}.{body}"},
		ID:            []Selector{{Field: "/id"}},
		VariesRetries: true, // pending_webhooks counts down
		Type:          []Selector{{Field: "/type"}},
		retriesFor:    Duration(72 * time.Hour),
	},
	{
		// X-Slack-Retry-Num is not stored, because many handlers ignore a request that has it, and would miss the event.
		Name: SchemeSlack,
		HMAC: HMAC{
			Header:          "X-Slack-Signature",
			Prefix:          "v0=",
			TimestampHeader: "X-Slack-Request-Timestamp",
			Signed:          "v0:{timestamp}:{body}",
		},
		ID:            []Selector{{Field: "/event_id"}, {Field: "/trigger_id"}},
		Type:          []Selector{{Field: "/event/type"}, {Field: "/type"}, {Field: "/command"}},
		Handshake:     HandshakeEcho,
		EmptyResponse: true, // Slack would show the body to its user.
		retriesFor:    Duration(24 * time.Hour),
	},
	{
		Name: SchemeShopify,
		HMAC: HMAC{Header: "X-Shopify-Hmac-Sha256", Encoding: "base64"},

		// X-Shopify-Event-Id is unsuitable, because webhooks of different topics share it.
		ID:            []Selector{{Header: "X-Shopify-Webhook-Id"}, {Header: "Shopify-Webhook-Id"}},
		Type:          []Selector{{Header: "X-Shopify-Topic"}, {Header: "Shopify-Topic"}},
		EventIDHeader: "X-Shopify-Event-Id",
		Headers: []string{
			"X-Shopify-Shop-Domain", "X-Shopify-API-Version", "X-Shopify-Event-Id", "X-Shopify-Triggered-At",
			"X-Shopify-Sub-Topic", "X-Shopify-Name", "X-Shopify-Test",
			"Shopify-Topic", "Shopify-Shop-Domain", "Shopify-Api-Version", "Shopify-Triggered-At", "Shopify-Action", "Shopify-Handle",
		},

		// These are the headers of Shopify's Events.
		Newer:      NewerHeaders{Signature: "Shopify-Hmac-Sha256", ID: "Shopify-Webhook-Id", Type: "Shopify-Topic"},
		retriesFor: Duration(48 * time.Hour),
	},
	{
		Name:       SchemeMeta,
		HMAC:       HMAC{Header: "X-Hub-Signature-256", Prefix: "sha256="},
		IDFromBody: true,
		Type:       []Selector{{Field: "/object"}},
		Handshake:  HandshakeVerifyToken,
		retriesFor: Duration(7 * 24 * time.Hour), // WhatsApp retries for longer than Meta's other products.
	},
	{
		Name: SchemeZoom,
		HMAC: HMAC{
			Header:          "X-Zm-Signature",
			Prefix:          "v0=",
			TimestampHeader: "X-Zm-Request-Timestamp",
			Signed:          "v0:{timestamp}:{body}",
		},
		IDFromBody: true,
		Type:       []Selector{{Field: "/event"}},
		Headers:    []string{"X-Zm-Trackingid"},
		Handshake:  HandshakeHMAC,
		retriesFor: Duration(2 * time.Hour),
	},
	{
		Name: SchemeStandard,
		// The signed text begins with the id and a dot. Package signature adds them, because no other scheme signs an id.
		HMAC: HMAC{
			Header:          "Webhook-Signature",
			Prefix:          "v1,",
			Encoding:        "base64",
			TimestampHeader: "Webhook-Timestamp",
			Signed:          "{timestamp}.{body}",
		},
		ID:         []Selector{{Header: "Webhook-Id"}, {Header: "Svix-Id"}},
		Type:       []Selector{{Field: "/type"}},
		retriesFor: Duration(76 * time.Hour),
	},
	{Name: SchemeHMAC}, // the spec describes it
	{
		Name:          SchemeShared,
		EmptyResponse: true, // Twilio reports JSON as an error, and would send text to its user.
	},
}

// InboundOnly reports whether the scheme has no signature, so that no emitter can use it.
func (s Scheme) InboundOnly() bool { return s.Name == SchemeShared }

// SigningSchemes returns the names of the schemes that an emitter can use.
func SigningSchemes() (names []string) {
	for _, s := range schemes {
		if !s.InboundOnly() {
			names = append(names, s.Name)
		}
	}
	return names
}

// schemeNamed returns the scheme with that name, or the zero value if there is none. custom supplies the details of the
// scheme hmac.
func schemeNamed(name string, custom HMAC) Scheme {
	for _, s := range schemes {
		if s.Name != name {
			continue
		}
		if name == SchemeHMAC {
			s.HMAC = custom
		}
		return s
	}
	return Scheme{}
}

// SignatureScheme returns the scheme by which the channel verifies webhooks.
func (in *Inbound) SignatureScheme() Scheme {
	s := schemeNamed(in.Scheme, in.HMAC)
	s.SecretHeader = in.SecretHeader
	return s
}

// SignatureScheme returns the scheme by which the emitter signs.
func (w *Webhook) SignatureScheme() Scheme {
	return schemeNamed(cmp.Or(w.Scheme, SchemeStandard), w.HMAC)
}

// SignsLikeSender reports whether the requests imitate those of another sender. They then have one event each, and
// only its data.
func (w *Webhook) SignsLikeSender() bool { return w.Scheme != "" && w.Scheme != SchemeStandard }

// ListSeparator returns the text between the parts of the signature's header, or "" if that has space for only one
// signature.
func (s Scheme) ListSeparator() string {
	switch {
	case s.Name == SchemeStandard:
		return " "
	case s.HMAC.TimestampPrefix != "":
		return cmp.Or(s.HMAC.Separator, ",")
	}
	return ""
}

// usedHeaders returns the headers in which the sender puts its signature, timestamp, id or type.
func (s Scheme) usedHeaders() []string {
	names := []string{s.HMAC.Header, s.HMAC.TimestampHeader, s.Newer.Signature}
	for _, place := range slices.Concat(s.ID, s.Type) {
		names = append(names, place.Header)
	}
	return slices.DeleteFunc(names, func(name string) bool { return name == "" })
}

// HeaderNames returns the names of all headers of the scheme, as the sender spells them.
func (s Scheme) HeaderNames() []string { return slices.Concat(s.Headers, s.usedHeaders()) }

// usesHeader reports whether the sender puts its signature, timestamp, id or type into the header.
func (s Scheme) usesHeader(name string) bool {
	return slices.ContainsFunc(s.usedHeaders(), func(own string) bool { return foldHeader(own) == foldHeader(name) })
}

// validateCustomHMAC checks the key hmac below path, for the scheme with that name.
func validateCustomHMAC(p *problems, path, name string, custom HMAC) {
	if name == SchemeHMAC {
		custom.validate(p, path+".hmac")
	} else if custom != (HMAC{}) {
		p.add(path+".hmac", "applies only to the scheme hmac")
	}
}

func (w *Webhook) validateSigning(p *problems, path string) {
	if w.SignatureScheme().InboundOnly() {
		p.add(path+".scheme", "%s is only for inbound webhooks; to send a secret, use headers with a reference", w.Scheme)
		return
	}

	p.oneOf(path+".scheme", cmp.Or(w.Scheme, SchemeStandard), SigningSchemes()...)
	validateCustomHMAC(p, path, w.Scheme, w.HMAC)
	if !w.SignsLikeSender() {
		return
	}

	if len(w.Secrets) == 0 {
		p.add(path+".secrets", "is required by the scheme %s", w.Scheme)
	}
	if w.Mode != "" && w.Mode != ModePlain {
		p.add(path+".mode", "%q, but the scheme %s sends only the data: leave it out or use plain", w.Mode, w.Scheme)
	}

	scheme := w.SignatureScheme()
	for _, name := range sortedKeys(w.Headers) {
		if scheme.usesHeader(name) {
			p.add(path+".headers", "%q is set by the scheme %s", name, w.Scheme)
		}
	}
	for _, name := range sortedKeys(w.HeaderFrom) {
		if scheme.usesHeader(name) {
			p.add(path+".header_from", "%q is set by the scheme %s", name, w.Scheme)
		}
	}

	if scheme.usesHeader("Authorization") && (w.OAuth2 != nil || w.AWS != nil) {
		p.add(path+".hmac", "uses the header Authorization, which oauth2 and aws set too")
	}
	if w.Scheme == SchemeHMAC {
		w.HMAC.validateOutgoing(p, path+".hmac")
	}
}

// validateOutgoing rejects settings with which an emitter could not send a valid request.
func (h HMAC) validateOutgoing(p *problems, path string) {
	for _, name := range []string{h.Header, h.TimestampHeader} {
		canonical := http.CanonicalHeaderKey(name)
		if slices.Contains(ownHeaders, canonical) || canonical == "Webhook-Id" || strings.HasPrefix(canonical, "Penstock-") {
			p.add(path, "the header %q is set by Penstock", name)
		}
	}
	if h.Header != "" && strings.EqualFold(h.Header, h.TimestampHeader) {
		p.add(path+".timestamp_header", "is the header of the signature; use timestamp_prefix")
	}
	for _, prefix := range []string{h.Prefix, h.TimestampPrefix} {
		if strings.ContainsFunc(prefix, unicode.IsControl) || strings.TrimLeftFunc(prefix, unicode.IsSpace) != prefix {
			p.add(path, "the prefix %.64q has a control character, or begins with white space", prefix)
		}
	}
}

// SchemeWarnings lists the ways in which an emitter that signs like another sender may surprise that sender's handler.
func (c *Channel) SchemeWarnings() (out []string) {
	for _, e := range c.Emitters {
		w := e.Webhook
		if w == nil {
			continue
		}

		warn := func(format string, args ...any) {
			out = append(out, fmt.Sprintf("emitter %s signs by the scheme %s, but ", e.Name, w.SignatureScheme().Name)+fmt.Sprintf(format, args...))
		}

		// The default scheme restores stored headers too, so this warning applies to every scheme.
		for _, name := range w.overriddenHeaders(c.Inbound) {
			warn("its headers set %s, so the handler does not get the sender's value", name)
		}
		if !w.SignsLikeSender() {
			continue
		}

		if c.Split != "" {
			warn("the channel has split, so the handler gets each element instead of the sender's body")
		}
		if e.Transform != "" {
			warn("it has a transform, so the handler does not get the sender's body")
		}
		if types := w.SignatureScheme().Type; c.TypeFrom != "" && len(types) > 0 && types[0].Header != "" {
			warn("the channel has type_from, so %s may differ from the sender's", types[0].Header)
		}
		if len(w.Secrets) > 1 && w.SignatureScheme().ListSeparator() == "" {
			warn("its header has space for one signature, so only the first secret signs")
		}
	}
	return out
}
