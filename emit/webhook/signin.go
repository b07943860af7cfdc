package webhook

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/expr"
	"penstock/internal/secret"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
	"penstock/internal/vfs"
	"penstock/plugin/signin"
)

// signIn is a way to authenticate to the destination: OAuth2 or AWS Signature V4.
type signIn interface {
	// credential returns the credential for one attempt. It reads the spec's references through t.
	credential(ctx context.Context, t *target) (*credential, error)
	// authorize adds t.credential to a request that is otherwise final.
	authorize(t *target, req *http.Request) error
	// classOf returns ClassAuth if the destination's response is about the credential, another class if this kind of
	// destination means something else than the status says, and otherwise ClassNone. The body may be cut off.
	classOf(response expr.Response) delivery.Class
}

// prepareSignIn sets up OAuth 2 or AWS authentication if the webhook uses either. It needs the node's proxy in cfg, because
// the token server may have another route than the destination.
func (s *Sink) prepareSignIn(cfg Config) (err error) {
	switch w := cfg.Webhook; {
	case w.OAuth2 != nil:
		s.signIn, err = newOAuth2(s, cfg)
	case w.AWS != nil:
		s.signIn, err = newAWS(s, cfg)
	}
	return err
}

// authorize signs in, and adds the credential to the request. It returns t with the secrets that this adds. A pointer
// would move the target of every attempt to the heap, also without oauth2 or aws.
func (s *Sink) authorize(ctx context.Context, t target, req *http.Request) (_ target, err error) {
	if t.credential, err = s.signIn.credential(ctx, &t); err != nil {
		return t, fmt.Errorf("%s%w", delivery.NothingSent, err)
	}
	err = s.signIn.authorize(&t, req)
	return t, err
}

// withoutCredentials is the result of an attempt that could not read its secrets or sign in. The events are not at
// fault, so webhook.classify does not apply.
func withoutCredentials(err error) sink.Result {
	if vfs.NoDescriptor(err) {
		return sink.NoDescriptor
	}
	if errors.Is(err, sink.ErrPanicked) {
		return sink.Panicked
	}
	if errors.Is(err, signin.ErrBetweenCredentials) {
		// This is the normal end of a token at some providers, so it must not use up a retry.
		return sink.Result{NotMade: true, Class: delivery.ClassTransient, Reason: err.Error()}
	}
	return sink.Result{Class: delivery.ClassAuth, Cause: delivery.CausePreparation, Reason: err.Error(), Body: untrusted.In(err)}
}

// expand replaces the references in each text, and notes their values for the scrubber.
func (s *Sink) expand(ctx context.Context, t *target, texts ...*string) (err error) {
	for _, text := range texts {
		*text, err = secret.Replace(*text, func(ref string) (string, error) {
			value, err := s.secrets.Read(ctx, ref)
			t.hide(ref, value)
			return value, err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// hide makes scrub replace the value by name.
func (t *target) hide(name, value string) {
	if t.secrets == nil {
		t.secrets = map[string]string{}
	}
	t.secrets[name] = value
}

// issuer is a server that issues credentials: a token server or STS. Requests to it have the same safeguards as those to
// the destination, but none of the webhook's headers.
type issuer struct {
	name string // for reasons
	sink *Sink
	pool *pool
}

func newIssuer(s *Sink, cfg Config, name, address string) (*issuer, error) {
	u, err := url.Parse(address)
	if err != nil || u.Host == "" {
		return nil, fmt.Errorf("the URL of %s must be absolute", name)
	}

	cfg.Webhook = spec.Webhook{URL: address, DenyPrivate: cfg.Webhook.DenyPrivate, TLS: cfg.Webhook.TLS}
	cfg.Proxy = cfg.Proxy.forHost(u.Hostname())

	p := newPool(cfg, s.timeout)
	p.withSystemRoots = true             // a private destination often has a public issuer
	p.transport.DisableKeepAlives = true // requests are rare, and an idle connection has a timer
	return &issuer{name: name, sink: s, pool: p}, nil
}

// exchange is one request to an issuer, which a library makes. It notes what happened, because the errors of the
// libraries quote the response, which may have a credential.
type exchange struct {
	*issuer
	pems spec.WebhookTLS

	// secrets holds the values to hide in the issuer's responses.
	secrets target

	status int   // of the response, or 0
	err    error // why there is none
}

// newExchange copies what it needs of t, because a fetch may outlive the attempt that has started it.
func (i *issuer) newExchange(t *target) *exchange {
	x := &exchange{issuer: i, pems: t.pems, secrets: target{proxy: i.pool.dialer.proxy}}
	for name, value := range t.secrets {
		x.secrets.hide(name, value)
	}
	return x
}

// client follows no redirect, because the next request would carry the secret to another address.
func (x *exchange) client() *http.Client {
	return &http.Client{Transport: x, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
}

// RoundTrip implements http.RoundTripper.
func (x *exchange) RoundTrip(req *http.Request) (*http.Response, error) {
	req = req.Clone(req.Context())
	req.Header.Set("User-Agent", "Penstock")
	req.URL.RawQuery = escapeQuery(req.URL.RawQuery)
	askForUncompressed(req.Header)
	x.secrets.hideAuthorization(req.Header)

	transport, err := x.pool.transportFor(x.pems)
	if err != nil {
		x.err = err
		return nil, err
	}

	resp, err := x.pool.dialer.proxy.roundTrip(transport, req)
	if err != nil {
		reason := x.sink.networkReason(req.Context(), err)
		if proxy, ok := errors.AsType[*proxyError](err); ok {
			reason = proxy.text
		}
		reason = strings.ReplaceAll(reason, "the destination", "the server")
		x.err = x.secrets.scrub(tlsFault(err)).Quote(&issuerError{"the request to " + x.name + " failed: " + reason, err})
		return nil, err
	}

	x.status = resp.StatusCode
	resp.Body = http.MaxBytesReader(nil, resp.Body, drainedBytes)
	return resp, nil
}

// failure explains why the exchange gave no credential. Viewers read code, so it must be "" or come from a fixed list.
// words is the issuer's own description.
func (x *exchange) failure(code, words string) error {
	if x.err != nil {
		return x.err
	}
	if x.status == 0 {
		return fmt.Errorf("the request to %s cannot be made", x.name)
	}

	reason := x.name + " responded with " + statusReason(x.status)
	switch {
	case code != "":
		reason += " (" + code + ")"
	case x.status/100 == 2:
		reason += ", but without a usable credential"
	case x.pool.dialer.forwards:
		reason += " (or the proxy " + x.pool.dialer.proxy.address + " did)"
	}

	x.secrets.credential = x.sink.credentials.Latest()
	return x.secrets.scrub(words).Quote(errors.New(reason))
}

// issuerError is a failed request to an issuer. Its text quotes nothing from the response.
type issuerError struct {
	text  string
	cause error
}

func (e *issuerError) Error() string { return e.text }
func (e *issuerError) Unwrap() error { return e.cause }

// hideAuthorization hides the proof in a request's header Authorization: Basic's base64, or the signature of AWS.
func (t *target) hideAuthorization(header http.Header) {
	value := header.Get("Authorization")
	proof := value[strings.LastIndex(value, " ")+1:]
	t.hide("[authorization]", strings.TrimPrefix(proof, "Signature=")) // the errors of AWS need that word
}

// copyBody writes the body of a request that has not been sent.
func copyBody(to io.Writer, req *http.Request) error {
	if req.GetBody == nil {
		return nil
	}

	body, err := req.GetBody()
	if err != nil {
		return err
	}
	defer body.Close()

	_, err = io.Copy(to, body)
	return err
}
