package webhook

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"penstock/emit/sink"
	"penstock/event"
	"penstock/internal/secret"
	"penstock/internal/signature"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
)

// Secrets reads the secrets that a spec refers to.
type Secrets interface {
	// Read returns the current value of one reference. It must return when ctx ends.
	Read(ctx context.Context, ref string) (string, error)
}

// target is the spec with its references resolved, for one attempt.
type target struct {
	spec       *spec.Webhook
	url        string
	keys       [][]byte
	headers    map[string]string // by canonical name
	window     []string
	batches    bool
	fields     []field
	transport  *http.Transport
	proxy      *Proxy            // may be nil
	secrets    map[string]string // by reference, except those of TLS, which the destination never gets
	pems       spec.WebhookTLS
	credential *credential // nil without oauth2 or aws
	scheme     spec.Scheme
}

// scrub removes secrets from text that came from the destination. It also hides literal values of the URL, the headers and
// the fields, because only admins may read those.
func (t *target) scrub(text string) untrusted.Text {
	if text == "" {
		return untrusted.Text{}
	}

	var s untrusted.Scrubber
	s.AddURL(redacted, t.url)
	for _, value := range t.headers {
		s.Add(redacted, value)
	}

	for _, f := range t.fields {
		sent := event.AppendQuoted(nil, f.value) // a response that quotes the body as a string escapes this once more
		s.Add(redacted, f.value)
		s.Add(redacted, string(sent[1:len(sent)-1]))
	}

	// The proxy's error page may quote a forwarded request, including its credentials.
	if t.proxy != nil && t.proxy.user != nil {
		password, _ := t.proxy.user.Password()
		s.Add(redacted, password)
		s.Add(redacted, strings.TrimPrefix(t.proxy.authorization, "Basic "))
	}

	t.addSecretsTo(&s)
	return s.Scrub(text, sink.BodyKept)
}

// addSecretsTo adds the values of the spec's references, and the credential.
func (t *target) addSecretsTo(s *untrusted.Scrubber) {
	if t.credential != nil {
		s.Also = t.credential.scrubber()
	}
	for ref, value := range t.secrets {
		s.Add(ref, value)
	}
}

const redacted = untrusted.Redacted

// resolve reads the secrets of one attempt. An error means that a secret is missing or unusable. The events
// are not at fault, and the next rotation may fix it.
func (s *Sink) resolve(ctx context.Context) (t target, err error) {
	t.window = s.window
	t.spec = &s.spec
	t.scheme = s.spec.SignatureScheme()
	t.batches = s.batches
	t.proxy = s.pool.dialer.proxy

	read := func(ref string) (string, error) {
		value, err := s.secrets.Read(ctx, ref)
		t.hide(ref, value)
		return value, err
	}

	t.url, err = secret.Replace(s.spec.URL, func(ref string) (string, error) {
		value, err := read(ref)
		return untrusted.InURL(value), err
	})
	if err != nil {
		return t, err
	}

	for i, ref := range s.spec.Secrets {
		value, err := secret.Replace(ref, read)
		if err != nil {
			return t, err
		}
		key, err := signature.Key(t.scheme.Name, value)
		if err != nil {
			return t, fmt.Errorf("secret %d of the webhook: %w", i+1, err)
		}
		t.keys = append(t.keys, key)
	}

	t.headers = make(map[string]string, len(s.spec.Headers))
	for _, name := range s.headerNames {
		value, err := secret.Replace(s.spec.Headers[name], read)
		if err != nil {
			return t, err
		}
		if !validHeaderValue(value) {
			return t, fmt.Errorf("header %s of the webhook: its secret contains a line break or another control character", name)
		}
		t.headers[http.CanonicalHeaderKey(name)] = value
	}

	if t.fields, err = resolveFields(s.spec.Fields, read); err != nil {
		return t, err
	}

	pems := s.spec.TLS
	for _, field := range []*string{&pems.CA, &pems.Cert, &pems.Key} {
		if *field, err = secret.Replace(*field, func(ref string) (string, error) { return s.secrets.Read(ctx, ref) }); err != nil {
			return t, err
		}
	}
	t.pems = pems
	t.transport, err = s.pool.transportFor(pems)
	return t, err
}
