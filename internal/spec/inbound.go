package spec

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	// defaultTolerance matches the libraries of Stripe, Slack and Standard Webhooks.
	defaultTolerance = Duration(5 * time.Minute)
)

// Inbound lets another service send its webhooks to the channel, with a signature instead of a token
// (docs/guides/inbound.md). A zero field means the default of the scheme.
type Inbound struct {
	// How the sender signs.
	Scheme string `json:"scheme" yaml:"scheme" required:"true" values:"github stripe slack shopify meta zoom standard-webhooks hmac shared-secret"`

	// A reference to the signing secret, or two during a rotation.
	Secrets []string `json:"secrets" yaml:"secrets" required:"true"`

	// For the scheme shared-secret: the header that has the secret.
	// Default: the password of Basic authentication.
	SecretHeader string `json:"secret_header,omitempty" yaml:"secret_header"`

	// For the scheme meta: a reference to the verify token of its handshake.
	VerifyToken string `json:"verify_token,omitempty" yaml:"verify_token"`

	// The names of up to 16 headers to store with each event, in addition to those of the scheme.
	Headers []string `json:"headers,omitempty" yaml:"headers"`

	// The names of up to 16 parameters of the inbound URL's query to store with each event. Webhook emitters add them to their URL.
	Query []string `json:"query,omitempty" yaml:"query"`

	// How far a signed timestamp may be in the past or future.
	// Default: 5m.
	Tolerance Duration `json:"tolerance,omitzero" yaml:"tolerance" range:"1s to 24h"`

	// Describes the scheme hmac.
	HMAC HMAC `json:"hmac,omitzero" yaml:"hmac"`

	// Where to find the event's id. The default depends on the scheme.
	ID Selector `json:"id,omitzero" yaml:"id"`

	// Where to find the event's type. The default depends on the scheme.
	Type Selector `json:"type,omitzero" yaml:"type"`

	// Where to find the order key.
	// Default: key_from.
	Key Selector `json:"key,omitzero" yaml:"key"`

	// Where to find the event's source.
	// Default: the channel's.
	Source Selector `json:"source,omitzero" yaml:"source"`
}

// HMAC describes the signature of a sender that has no scheme of its own.
type HMAC struct {
	// The header with the signature.
	Header string `json:"header" yaml:"header"`

	// The text before the signature, such as sha256=.
	Prefix string `json:"prefix,omitempty" yaml:"prefix"`

	// The hash function.
	// Default: sha256.
	Algorithm string `json:"algorithm,omitempty" yaml:"algorithm" values:"sha256 sha512 sha1"`

	// The encoding of the signature.
	// Default: hex.
	Encoding string `json:"encoding,omitempty" yaml:"encoding" values:"hex base64"`

	// The header with the signed timestamp.
	TimestampHeader string `json:"timestamp_header,omitempty" yaml:"timestamp_header"`

	// The text before a timestamp inside the signature's header, such as t=.
	TimestampPrefix string `json:"timestamp_prefix,omitempty" yaml:"timestamp_prefix"`

	// The text between the parts of a header with timestamp_prefix.
	// Default: a comma.
	//
	// Only emitters use it, because inbound webhooks may have either separator.
	Separator string `json:"separator,omitempty" yaml:"separator" values:", ;"`

	// The form of the timestamp.
	// Default: seconds.
	//
	// It is never guessed, because an attacker could move digits between the timestamp and the body.
	TimestampFormat string `json:"timestamp_format,omitempty" yaml:"timestamp_format" values:"seconds milliseconds rfc3339"`

	// A template of the signed text, such as {timestamp}.{body}.
	// Default: {body}.
	Signed string `json:"signed,omitempty" yaml:"signed"`
}

// The values of hmac.timestamp_format. Empty means TimestampSeconds.
const (
	TimestampSeconds      = "seconds"
	TimestampMilliseconds = "milliseconds"
	TimestampRFC3339      = "rfc3339"
)

// Timed reports whether the sender signs a timestamp.
func (h HMAC) Timed() bool { return h.TimestampHeader != "" || h.TimestampPrefix != "" }

// Selector names one value of a request: a header, or a field of the body by its JSON Pointer.
type Selector struct {
	// The name of a header.
	Header string `json:"header,omitempty" yaml:"header"`

	// A JSON Pointer into the body.
	Field string `json:"field,omitempty" yaml:"field"`
}

// VariesRetries reports whether a webhook with a known id is a retry, whatever its body. A sender guarantees that only for its own ids.
func (in *Inbound) VariesRetries() bool {
	scheme := in.SignatureScheme()
	return scheme.VariesRetries && (in.ID == Selector{} || slices.Contains(scheme.ID, in.ID))
}

func (in *Inbound) signsTimestamp() bool { return in.SignatureScheme().HMAC.Timed() }

// TimestampTolerance returns Tolerance or its default. It is 0 if the sender signs no timestamp.
func (in *Inbound) TimestampTolerance() Duration {
	if !in.signsTimestamp() {
		return 0
	}
	return cmp.Or(in.Tolerance, defaultTolerance)
}

// replayableFor is how long one signed timestamp can stay valid. The sender's clock may be ahead by the tolerance.
func (in *Inbound) replayableFor() Duration { return 2 * in.TimestampTolerance() }

// InboundWarnings lists the ways in which a channel with a short dedup window would accept one webhook twice.
func (c *Channel) InboundWarnings() (out []string) {
	in := c.Inbound
	if in == nil {
		return nil
	}

	if retries := in.SignatureScheme().retriesFor; c.Dedup.Window < retries {
		out = append(out, fmt.Sprintf("dedup.window is %s, but a sender of the scheme %s may retry a webhook for %s; "+
			"a later retry becomes a second event", c.Dedup.Window, in.Scheme, retries))
	}
	if c.Dedup.Window < in.replayableFor() {
		out = append(out, fmt.Sprintf("dedup.window is %s, less than twice inbound.tolerance (%s); "+
			"anyone who captures a webhook can have it accepted again", c.Dedup.Window, in.TimestampTolerance()))
	}
	return out
}

func (c *Channel) validateInbound(p *problems) {
	in := c.Inbound
	if in == nil {
		return
	}

	checkKey(p, "inbound.scheme", in, &in.Scheme)
	validateCustomHMAC(p, "inbound", in.Scheme, in.HMAC)
	if n := len(in.Secrets); n < 1 || n > 2 {
		p.add("inbound.secrets", "%d secrets; want one, or two during a rotation", n)
	}
	for i, ref := range in.Secrets {
		if !validSecret(ref) {
			p.add(fmt.Sprintf("inbound.secrets[%d]", i), "want a reference, ${env:NAME} or ${file:/path}, because every viewer can read a spec")
		}
	}

	in.validateSecretHeader(p)
	in.validateVerifyToken(p)
	in.validateTolerance(p)
	in.validateHeaders(p)
	in.validateQuery(p)

	scheme := in.SignatureScheme()
	in.ID.validate(p, "inbound.id", scheme)
	in.Type.validate(p, "inbound.type", scheme)
	in.Key.validate(p, "inbound.key", scheme)
	in.Source.validate(p, "inbound.source", scheme)

	// Each of these specs would make every webhook poison.
	needsKey := c.Order == OrderKey && c.OnMissingKey != MissingKeyUnordered
	hasKey := in.Key != (Selector{}) || len(c.KeyFrom) > 0
	if needsKey && !hasKey {
		p.add("inbound.key", "is required by order: key, unless the channel has key_from or on_missing_key: unordered")
	}
	needsID := c.Semantics == ExactlyOnce && (in.Scheme == SchemeHMAC || in.Scheme == SchemeShared)
	hasID := in.ID != (Selector{}) || len(c.IDFrom) > 0
	if needsID && !hasID {
		p.add("inbound.id", "is required by exactly-once, unless the channel has id_from")
	}
}

// The limits of inbound.query.
const (
	maxInboundParameters  = 16
	maxParameterNameBytes = 64
)

func (in *Inbound) validateQuery(p *problems) {
	if len(in.Query) > maxInboundParameters {
		p.add("inbound.query", "%d parameters, more than the limit of %d", len(in.Query), maxInboundParameters)
		return
	}

	for i, name := range in.Query {
		if name == "" || len(name) > maxParameterNameBytes || strings.ContainsAny(name, "?&=*, ") {
			p.add(fmt.Sprintf("inbound.query[%d]", i), "%.64q is not the exact name of one parameter, of at most %d bytes", name, maxParameterNameBytes)
		}
	}
}

func (in *Inbound) validateSecretHeader(p *problems) {
	switch {
	case in.SecretHeader == "":
	case in.Scheme != SchemeShared:
		p.add("inbound.secret_header", "applies only to the scheme %s", SchemeShared)
	case containsHeader(ownHeaders, in.SecretHeader), containsHeader([]string{"Traceparent", "Tracestate", "User-Agent"}, in.SecretHeader):
		p.add("inbound.secret_header", "%.64q has another meaning, and its value may be stored or logged", in.SecretHeader)
	default:
		p.headerName("inbound.secret_header", in.SecretHeader)
	}
}

func (in *Inbound) validateVerifyToken(p *problems) {
	const path = "inbound.verify_token"
	if in.SignatureScheme().Handshake != HandshakeVerifyToken {
		if in.VerifyToken != "" {
			p.add(path, "applies only to the scheme %s", SchemeMeta)
		}
		return
	}

	switch {
	case in.VerifyToken == "":
		p.add(path, "is required by the scheme %s", in.Scheme)
	case !validSecret(in.VerifyToken):
		p.add(path, wantReference)
	case slices.Contains(in.Secrets, in.VerifyToken):
		p.add(path, "must differ from the signing secret, because it is sent in a URL, which proxies log")
	}
}

func (in *Inbound) validateTolerance(p *problems) {
	switch {
	case in.Tolerance == 0:
	case !in.signsTimestamp():
		p.add("inbound.tolerance", "has no effect, because this sender signs no timestamp")
	default:
		checkKey(p, "inbound.tolerance", in, &in.Tolerance)
	}
}

func (h HMAC) validate(p *problems, path string) {
	p.headerName(path+".header", h.Header)
	if h.Algorithm != "" {
		checkKey(p, path+".algorithm", &h, &h.Algorithm)
	}
	if h.Encoding != "" {
		checkKey(p, path+".encoding", &h, &h.Encoding)
	}
	h.validateTimestamp(p, path)

	rest := strings.Replace(strings.Replace(h.Signed, "{body}", "", 1), "{timestamp}", "", 1)
	switch {
	case h.Signed != "" && !strings.Contains(h.Signed, "{body}"), strings.ContainsAny(rest, "{}"):
		p.add(path+".signed", "%.64q must have {body} once, may have {timestamp} once, and no other placeholder", h.Signed)
	case strings.Contains(h.Signed, "{timestamp}") != h.Timed():
		p.add(path+".signed", "{timestamp} and timestamp_header or timestamp_prefix need each other, because anyone can change an unsigned timestamp")
	}
}

func (h HMAC) validateTimestamp(p *problems, path string) {
	switch {
	case h.TimestampHeader != "" && h.TimestampPrefix != "":
		p.add(path, "has both timestamp_header and timestamp_prefix; keep one")
	case h.TimestampHeader != "":
		p.headerName(path+".timestamp_header", h.TimestampHeader)
	case h.TimestampPrefix != "" && strings.ContainsAny(h.TimestampPrefix+h.Prefix, ",;"):
		p.add(path+".timestamp_prefix", "makes the header a list, so neither it nor prefix may have a comma or a semicolon")
	}

	switch {
	case h.Separator == "":
	case h.TimestampPrefix == "":
		p.add(path+".separator", "has no effect without timestamp_prefix")
	default:
		checkKey(p, path+".separator", &h, &h.Separator)
	}

	switch {
	case h.TimestampFormat == "":
	case !h.Timed():
		p.add(path+".timestamp_format", "has no effect without timestamp_header or timestamp_prefix")
	default:
		checkKey(p, path+".timestamp_format", &h, &h.TimestampFormat)
	}
}

func (s Selector) validate(p *problems, path string, scheme Scheme) {
	switch {
	case s.Header != "" && s.Field != "":
		p.add(path, "has both header and field; keep one")
	case s.Header != "" && scheme.authenticatesWith(s.Header):
		p.add(path+".header", "%.64q %s", s.Header, neverStored)
	case s.Header != "":
		p.headerName(path+".header", s.Header)
	case s.Field != "":
		p.pointer(path+".field", s.Field)
	}
}

func (p *problems) headerName(path, name string) {
	if !headerName.MatchString(name) {
		p.add(path, "%.64q is not the name of a header", name)
	}
}
