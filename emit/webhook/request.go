package webhook

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"penstock/emit/sink"
	"penstock/event"
	"penstock/internal/delivery"
	"penstock/internal/signature"
	"penstock/internal/spec"
)

// Header names of a request, in the canonical form, to which net/http would otherwise convert them each time. Sink.spell
// gives some of them another spelling on the wire.
const (
	HeaderID          = "Webhook-Id"
	HeaderTimestamp   = "Webhook-Timestamp"
	HeaderSignature   = "Webhook-Signature"
	HeaderBatchID     = "Penstock-Compaction-Id"
	HeaderPosition    = "Penstock-Position"
	HeaderRetryWindow = "Penstock-Retry-Window"
)

// oneWrite is the largest body that net/http sends in one write with the headers, given a bytes.Reader.
const oneWrite = 3 << 10

const (
	structuredType = "application/cloudevents+json; charset=utf-8"
	batchType      = "application/cloudevents-batch+json; charset=utf-8"
)

// The limits for an event's headers in binary mode. Many servers accept 8 KiB in 100 headers, and the request's
// other headers need space too.
const (
	maxBinaryHeaderBytes = 6 << 10
	maxBinaryHeaders     = 64
)

// request builds the request of one attempt, or returns the result that explains why it cannot. A batch of
// several events is encoded into several, which the caller must hold until the attempt ends.
func (t target) request(ctx context.Context, b *sink.Batch, several *body) (*http.Request, *sink.Result) {
	header, text, err := t.content(b, several)
	if err != nil {
		return nil, &sink.Result{
			Unsent: true,
			Class:  delivery.ClassPoison,
			Cause:  delivery.CauseRequest,
			Reason: delivery.NothingSent + err.Error(),
		}
	}

	t.restoreHeaders(header, b)
	for name, value := range b.Request(0).Headers {
		header.Set(name, value)
	}
	for name, value := range t.headers {
		header.Set(name, value)
	}
	setTrace(header, b.Trace())

	now := time.Now()
	header.Set(HeaderID, messageID(b))
	header.Set(HeaderTimestamp, strconv.FormatInt(now.Unix(), 10))
	header.Set(HeaderBatchID, b.ID)
	header.Set(HeaderPosition, b.Deliveries[0].Position.String())
	header[HeaderRetryWindow] = t.window
	if header.Get("User-Agent") == "" {
		header.Set("User-Agent", "Penstock")
	}

	if t.spec.SignsLikeSender() {
		setAttribute(header, t.scheme.ID, b.Event(0).ID)
		setAttribute(header, t.scheme.Type, b.Event(0).Type)
	}
	signature.Sign(t.scheme, t.keys, header, text, now)
	addNewerHeaders(header, t.scheme)

	for name, values := range header {
		for _, v := range values {
			if !validHeaderValue(v) {
				return nil, &sink.Result{Class: delivery.ClassPoison, Reason: fmt.Sprintf("header %s cannot be encoded", name)}
			}
		}
	}

	pooled := b.Several() && len(text) > oneWrite
	if b.Several() && !pooled {
		text = bytes.Clone(text)
	}
	req, err := http.NewRequestWithContext(ctx, cmp.Or(t.spec.Method, http.MethodPost), t.url, bytes.NewReader(text))
	if err == nil {
		err = appendPath(req.URL, b.Request(0).Path)
	}
	if err != nil {
		return nil, &sink.Result{Class: delivery.ClassPermanent, Cause: delivery.CauseRequest, Reason: "the URL is not usable"}
	}

	if pooled {
		req.GetBody = func() (io.ReadCloser, error) { return several.reader(), nil }
		req.Body = several.reader()
	}

	req.URL.RawQuery = withStoredQuery(escapeQuery(req.URL.RawQuery), b)
	req.Header = header
	if host := header.Get("Host"); host != "" { // net/http sends Request.Host only
		req.Host = host
	}
	return req, nil
}

// askForUncompressed asks for a response that we can read, since a request without Accept-Encoding permits any coding
// (RFC 9110, section 12.5.3). Call it after signing, because CDNs rewrite this header and would break an AWS signature.
func askForUncompressed(header http.Header) {
	if header.Get("Accept-Encoding") == "" {
		header.Set("Accept-Encoding", "identity")
	}
}

// restoreHeaders adds the stored headers of an inbound webhook, if the emitter signs by the scheme that verified it. A batch
// gets none, because its events may come from different accounts.
func (t target) restoreHeaders(header http.Header, b *sink.Batch) {
	if b.Several() {
		return
	}

	stored := b.Event(0).StoredHeaders()
	if stored.Scheme != t.scheme.Name {
		return
	}

	for name, value := range stored.Values {
		if t.spec.MayRestore(name) {
			header.Set(name, value)
		}
	}
}

// addNewerHeaders repeats the signature and the id under the sender's newer names, if the restored headers show that the webhook
// arrived with those. Otherwise they must stay out, because a handler that sees them expects the whole newer set.
func addNewerHeaders(header http.Header, scheme spec.Scheme) {
	newer := scheme.Newer
	if newer.Type == "" || header.Get(newer.Type) == "" {
		return
	}

	header.Set(newer.Signature, header.Get(scheme.HMAC.Header))
	header.Set(newer.ID, header.Get(scheme.ID[0].Header))
}

// withStoredQuery adds the stored parameters of an inbound URL to the emitter's own query. A sender can't replace or repeat one of
// the emitter's, and a batch gets none, as with headers.
func withStoredQuery(own string, b *sink.Batch) string {
	if b.Several() {
		return own
	}
	text, ok := b.Event(0).Extension(event.ExtensionQuery)
	if !ok {
		return own
	}

	stored, _ := url.ParseQuery(text) // only nodes write it
	for pair := range strings.SplitSeq(own, "&") {
		name, _, _ := strings.Cut(pair, "=")
		name, _ = url.QueryUnescape(name)
		maps.DeleteFunc(stored, func(other string, _ []string) bool { return strings.EqualFold(other, name) })
	}

	if own == "" || len(stored) == 0 {
		return own + stored.Encode()
	}
	return own + "&" + stored.Encode()
}

// escapeQuery percent-encodes the bytes that servers reject in a query, because net/http escapes only the path.
// Separators and existing escapes stay as they are.
func escapeQuery(query string) string {
	var out strings.Builder
	for _, c := range []byte(query) {
		if c <= ' ' || c > '~' || strings.IndexByte("\"<>\\^`{|}", c) >= 0 {
			fmt.Fprintf(&out, "%%%02X", c)
		} else {
			out.WriteByte(c)
		}
	}
	return out.String()
}

// fitsBinaryMode reports whether a receiver can read the event from these headers. A CloudEvents content type
// would make the receiver mistake the data for the event.
func fitsBinaryMode(header http.Header) bool {
	contentType := strings.ToLower(strings.TrimSpace(header.Get("Content-Type")))
	if strings.HasPrefix(contentType, "application/cloudevents") {
		return false
	}

	size := 0
	for name, values := range header {
		size += len(name) + len(values[0]) + len(": \r\n")
	}
	return size <= maxBinaryHeaderBytes && len(header) <= maxBinaryHeaders
}

// encode uses batch mode for several events. For one event it uses binary mode if mode and the event allow
// it, and otherwise structured mode. The bytes depend only on the events and on mode.
func encode(b *sink.Batch, mode string, several *body) (http.Header, []byte) {
	if !b.Several() {
		e := &b.Deliveries[0].Event
		if mode != spec.ModeStructured {
			if header := e.BinaryHeaders(); fitsBinaryMode(header) {
				return header, e.Data
			}
		}
		return http.Header{"Content-Type": {structuredType}}, e.AppendStructured(make([]byte, 0, e.StructuredSize()))
	}

	several.text = event.AppendBatchJSON(several.text, b.Events())
	return http.Header{"Content-Type": {batchType}}, several.text
}

// messageID returns the webhook-id, by which receivers drop duplicates.
//
// For a single event it is a hash of source and id. So two sources may use the same ids, and an event that is
// accepted again after the dedup window keeps its webhook-id. For a batch of several it is the batch id,
// even if only one event is left. Neither contains a dot, which separates the parts of the signed text.
func messageID(b *sink.Batch) string {
	if b.Several() {
		return b.ID
	}
	return b.Deliveries[0].Event.WebhookID()
}

// setAttribute puts an attribute where a sender has it, if that is a header. A field of the body is there already.
func setAttribute(header http.Header, places []spec.Selector, value string) {
	if len(places) > 0 && places[0].Header != "" {
		header.Set(places[0].Header, value)
	}
}

// validHeaderValue reports whether net/http can send v.
func validHeaderValue(v string) bool {
	for i := range len(v) {
		if c := v[i]; (c < 0x20 && c != '\t') || c == 0x7f {
			return false
		}
	}
	return true
}
