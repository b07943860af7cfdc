package spec

import (
	"maps"
	"math"
	"net/http"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"penstock/internal/secret"
)

func (e *Emitter) validate(p *problems, path string) {
	p.name(path+".name", e.Name)
	e.validateKind(p, path)
	e.validateSelection(p, path)
	e.validateTransform(p, path)
	e.validateExpectations(p, path)

	if e.Start != "latest" && e.Start != "earliest" {
		if n, err := strconv.ParseUint(e.Start, 10, 64); err != nil || n == 0 {
			p.add(path+".start", "%q is not latest, earliest or an index from 1", e.Start)
		}
	}

	checkKey(p, path+".batch.events", &e.Batch, &e.Batch.Events)
	checkKey(p, path+".batch.bytes", &e.Batch, &e.Batch.Bytes)
	checkKey(p, path+".batch.linger", &e.Batch, &e.Batch.Linger)
	checkKey(p, path+".concurrency", e, &e.Concurrency)
	checkKey(p, path+".dead_letter.max_retries", &e.DeadLetter, &e.DeadLetter.MaxRetries)

	likeSQS := e.Queue != nil && e.Queue.SQS != nil
	unlimited := e.Retry.TTL == 0 && e.Retry.MaxAttempts == 0
	if unlimited && !likeSQS {
		p.add(path+".retry", "ttl and max_attempts are both 0, which would retry forever; limit one of them")
	}
	e.Retry.validate(p, path+".retry")
}

func (e *Emitter) validateKind(p *problems, path string) {
	names := kindNames()
	switch last := len(names) - 1; {
	case e.Kind == "":
		p.add(path+".kind", "is required; use %s or %s", strings.Join(names[:last], ", "), names[last])
	case slices.Contains(connectors, e.Kind):
		p.add(path+".kind", "%s is a connector; use kind: plugin with plugin: {name: %[1]s}", e.Kind)
	default:
		p.oneOf(path+".kind", e.Kind, names...)
	}

	for _, k := range emitterKinds {
		if k.name != e.Kind && k.hasSection(e) {
			p.add(path+"."+k.name, "is set, but the kind is %q", e.Kind)
		}
	}

	checkKey(p, path+".idempotent_by", e, &e.IdempotentBy)
	switch k := kindNamed(e.Kind); {
	case k.needs != "" && !k.hasSection(e):
		p.add(path+"."+k.name, "is required, with its %s", k.needs)
		return
	case k.validate != nil:
		k.validate(e, p, path)
	}
}

func (e *Emitter) validateWebhook(p *problems, path string) {
	e.Webhook.validate(p, path+".webhook")
	e.validateRequest(p, path)
	if size := len(e.Webhook.Classify); size > MaxFilterBytes {
		p.add(path+".webhook.classify", "%d bytes, more than %d", size, MaxFilterBytes)
	}
}

func (e *Emitter) validateFile(p *problems, path string) {
	if e.IdempotentBy != ByBatchID {
		p.add(path+".idempotent_by", "%q, but files are named by compaction id: leave it out or use compaction-id", e.IdempotentBy)
	}
	if e.File != nil {
		e.File.validate(p, path+".file")
	}
}

func (e *Emitter) validateStdout(p *problems, path string) {
	if e.IdempotentBy != ByNone {
		p.add(path+".idempotent_by", "%q, but standard output cannot recognise duplicates: leave it out or use none", e.IdempotentBy)
	}
}

func (r *Retry) validate(p *problems, path string) {
	checkKey(p, path+".ttl", r, &r.TTL)
	checkKey(p, path+".max_attempts", r, &r.MaxAttempts)

	if r.Backoff.Min == 0 {
		p.add(path+".backoff.min", "0s would retry without a pause; use at least 1ms")
	} else {
		checkKey(p, path+".backoff.min", &r.Backoff, &r.Backoff.Min)
	}
	if r.Backoff.Max < r.Backoff.Min {
		p.add(path+".backoff.max", "%v is less than backoff.min of %v", r.Backoff.Max, r.Backoff.Min)
	}
	checkKey(p, path+".backoff.max", &r.Backoff, &r.Backoff.Max)
	if j := r.Backoff.Jitter; math.IsNaN(j) || j < 0 || j > 1 {
		p.add(path+".backoff.jitter", "%v is not between 0 and 1", j)
	}
}

func (f *File) validate(p *problems, path string) {
	p.text(path+".directory", f.Directory)
	if !filepath.IsAbs(f.Directory) && !filepath.IsLocal(f.Directory) {
		p.add(path+".directory", "%q leaves the data directory; give an absolute path or one without ..", f.Directory)
	}
	if f.Directory != "" && ReservedDirectory(f.Directory) {
		p.add(path+".directory", "%q is reserved for the node's own files; use another name, such as out", f.Directory)
	}
}

func (w *Webhook) validate(p *problems, path string) {
	w.validateURL(p, path+".url")
	w.validateSignIn(p, path)
	w.validateTLS(p, path+".tls")
	checkKey(p, path+".timeout", w, &w.Timeout)
	if w.Mode != "" {
		checkKey(p, path+".mode", w, &w.Mode)
	}

	if len(w.Secrets) > 2 {
		p.add(path+".secrets", "%d, more than 2 (the old and the new key)", len(w.Secrets))
	}
	for i, s := range w.Secrets {
		if !validSecret(s) { // the value stays out of the message
			p.add(path+".secrets["+strconv.Itoa(i)+"]", wantReference+howToSign)
		}
	}

	if len(w.Headers) > 64 {
		p.add(path+".headers", "%d, more than 64", len(w.Headers))
	}
	for _, name := range sortedKeys(w.Headers) {
		value := w.Headers[name]
		switch lower := strings.ToLower(name); {
		case !headerName.MatchString(name):
			p.add(path+".headers", "%q is not a valid header name", name)
		case lower == "content-type":
			p.add(path+".headers", "%q is set by Penstock; use content_type to choose it", name)
		case slices.Contains(ownHeaders, http.CanonicalHeaderKey(name)), strings.HasPrefix(lower, "ce-"),
			strings.HasPrefix(lower, "webhook-"), strings.HasPrefix(lower, "penstock-"):
			p.add(path+".headers", "%q is set by Penstock", name)
		case value == redacted && p.edit:
		case value == redacted:
			p.add(path+".headers["+name+"]", wasRedacted)
		case credential.MatchString(name) && !strings.Contains(value, "${env:") && !strings.Contains(value, "${file:"):
			p.add(path+".headers["+name+"]", "contains a credential: use a reference, ${env:NAME} or ${file:/path}")
		case len(value) > maxText || strings.ContainsFunc(value, func(r rune) bool { return (r < 0x20 && r != '\t') || r == 0x7F }):
			p.add(path+".headers["+name+"]", "contains a control character or more than %d bytes", maxText)
		}
	}
}

var (
	headerName = regexp.MustCompile("^[A-Za-z0-9!#$%&'*+.^_`|~-]{1,128}$")
	// credential matches the names of headers and fields that must use a reference, because specs are replicated and shown.
	credential = regexp.MustCompile(`(?i)authorization|cookie|token|secret|password|api[-_]?key`)
	ownHeaders = []string{"Host", "Content-Type", "Content-Length", "Content-Encoding", "Transfer-Encoding", "Connection", "Te", "Trailer", "Upgrade"}
	secretEnv  = regexp.MustCompile(`^\$\{env:[A-Za-z_][A-Za-z0-9_]*\}$`)
	secretFile = regexp.MustCompile(`^\$\{file:[^{}\x00-\x1f]+\}$`)
)

const (
	wantReference = "want a reference, ${env:NAME} or ${file:/path}, because specs are replicated and shown to viewers"
	howToSign     = "; put the secret in a file, or create one with `penstock secret new --write webhook.secret`, and write \"${file:webhook.secret}\""
	wasRedacted   = "contains the placeholder " + redacted + " from `channel show`; use the real value or a reference"
)

func (w *Webhook) validateTLS(p *problems, path string) {
	if w.TLS == (WebhookTLS{}) {
		return
	}

	if !strings.HasPrefix(strings.ToLower(w.URL), "https:") && !w.signsInOverTLS() {
		p.add(path, "needs a url with https")
	}
	if (w.TLS.Cert == "") != (w.TLS.Key == "") {
		p.add(path, "cert and key must be set together")
	}

	refs := map[string]string{"ca": w.TLS.CA, "cert": w.TLS.Cert, "key": w.TLS.Key}
	for _, key := range sortedKeys(refs) {
		if refs[key] != "" && !validSecret(refs[key]) {
			p.add(path+"."+key, wantReference)
		}
	}
}

// validateURL checks webhook.url. It never quotes the URL, which may contain a secret, because errors reach the audit
// trail.
func (w *Webhook) validateURL(p *problems, path string) {
	if w.URL == "" {
		p.add(path, "is required")
		return
	}

	u, err := url.Parse(w.URL)
	literal := withoutReferences(w.URL)
	switch {
	case err != nil:
		p.add(path, "is not a URL such as https://host/path; references are allowed only in the path and the query")
	case len(w.URL) > maxText:
		p.add(path, "%d bytes, more than %d", len(w.URL), maxText)
	case u.User != nil:
		p.add(path, "contains a user name or password; use an Authorization header with a reference")
	case strings.Contains(u.Path, redactedPath):
		p.add(path, "has a placeholder instead of its path, which only admins can read; export the channel as an admin, or write the real path")
	case strings.Contains(u.RawQuery, redacted) && !p.edit:
		p.add(path, wasRedacted)
	case (u.Scheme != "http" && u.Scheme != "https") || u.Hostname() == "" || u.Opaque != "":
		p.add(path, "is not an absolute URL with http or https and a host")
	case u.Fragment != "" || strings.HasSuffix(w.URL, "#"):
		p.add(path, "has a fragment, which is never sent")
	case strings.ContainsFunc(literal, unicode.IsSpace):
		p.add(path, "contains white space; remove it, or write a space as %%20")
	case strings.Contains(literal, "${"):
		p.add(path, "contains a malformed reference; want ${env:NAME} or ${file:/path}")
	case u.Port() != "":
		if n, err := strconv.Atoi(u.Port()); err != nil || n < 1 || n > 65535 {
			p.add(path, "the port is not between 1 and 65535")
		}
	}
}

// withoutReferences removes the well-formed references from text.
func withoutReferences(text string) string {
	rest, _ := secret.Replace(text, func(ref string) (string, error) { // fails only far above maxText
		if validSecret(ref) {
			return "", nil
		}
		return ref, nil
	})
	return rest
}

// validSecret reports whether s is a reference. A literal secret would end up in the log and in backups.
func validSecret(s string) bool { return secretEnv.MatchString(s) || secretFile.MatchString(s) }

func sortedKeys(m map[string]string) []string { return slices.Sorted(maps.Keys(m)) }
