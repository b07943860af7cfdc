package webhook

import (
	"bytes"
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/emit/sink"
	"penstock/emit/sink/sinktest"
	"penstock/event"
	"penstock/internal/delivery"
	"penstock/internal/secret"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/launch"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	secretOne = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
	secretTwo = "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD"
)

// These name the argument of Body.For. Only a channel's consumers may see the text of a response.
const (
	asConsumer    = true
	asNonConsumer = false
)

// receiver records requests and responds as configured.
type receiver struct {
	*httptest.Server
	mu       sync.Mutex
	got      []request
	response http.HandlerFunc
}

type request struct {
	header http.Header
	body   []byte
	query  string
}

func newReceiver(t *testing.T) *receiver {
	r := &receiver{}
	r.Server = bubble.Server(t, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		body, _ := io.ReadAll(req.Body)
		r.mu.Lock()
		r.got = append(r.got, request{req.Header, body, req.URL.RawQuery})
		response := r.response
		r.mu.Unlock()
		if response != nil {
			response(w, req)
		}
	}))
	return r
}

func (r *receiver) all() []request {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append([]request(nil), r.got...)
}

func (r *receiver) last(t *testing.T) request {
	t.Helper()
	all := r.all()
	require.NotEmpty(t, all)
	return all[len(all)-1]
}

// newSink returns a sink with a timeout of a minute. It may read secrets from temporary files and from PENSTOCK_TEST_*.
func newSink(t *testing.T, url string, change ...func(*Config)) *Sink {
	t.Helper()
	cfg := Config{Webhook: spec.Webhook{URL: url, Timeout: spec.Duration(time.Minute)}, Network: bubble.Network(t)}
	cfg.Secrets = uncachedSecrets{Dirs: []string{filepath.Dir(t.TempDir())}, Env: []string{"PENSTOCK_TEST_*"}}
	for _, c := range change {
		c(&cfg)
	}
	s, err := New(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

func withSigningSecrets(s ...string) func(*Config) { return func(c *Config) { c.Webhook.Secrets = s } }

// This runs the checks that every sink must pass, against the request bodies that the destination has received.
func TestSinkContract(t *testing.T) {
	r := newReceiver(t)
	sinktest.Run(t, newSink(t, r.URL), func() (bodies []string) {
		for _, req := range r.all() {
			bodies = append(bodies, string(req.body))
		}
		return bodies
	})
}

func TestOneEventIsBinaryModeWithItsDataByteForByte(t *testing.T) {
	r := newReceiver(t)
	s := newSink(t, r.URL)
	for _, data := range append([]string{"\x00\xff not text"}, sinktest.Awkward...) {
		c := sinktest.Batch("c1", data)
		require.True(t, s.Deliver(t.Context(), c).OK)

		got := r.last(t)
		require.Equal(t, data, string(got.body))
		require.Equal(t, "id-0", got.header.Get("ce-id"))
		require.Equal(t, "1.0", got.header.Get("ce-specversion"))
		require.Equal(t, "k%201", got.header.Get("ce-partitionkey"))
		require.Equal(t, "application/json", got.header.Get("Content-Type"))
		require.Equal(t, "c1", got.header.Get(HeaderBatchID))
		require.Equal(t, "12.0", got.header.Get(HeaderPosition))
		require.Empty(t, got.header.Get(HeaderSignature))
	}
}

func TestSeveralEventsAreBatchMode(t *testing.T) {
	r := newReceiver(t)
	s := newSink(t, r.URL)
	c := sinktest.Batch("c1", `1`, `{"a":2}`)

	require.True(t, s.Deliver(t.Context(), c).OK)

	got := r.last(t)
	require.Contains(t, got.header.Get("Content-Type"), "application/cloudevents-batch+json")
	require.Equal(t, event.AppendBatchJSON(nil, c.Events()), got.body)
	require.Equal(t, "c1", got.header.Get(HeaderID))
	require.Empty(t, got.header.Get("ce-id"))
}

func TestStandardWebhooksVerifiesTheSignature(t *testing.T) {
	r := newReceiver(t)
	s := newSink(t, r.URL, withSigningSecrets(secretOne, secretTwo))
	for _, c := range []*sink.Batch{sinktest.Batch("c1", sinktest.Awkward[0]), sinktest.Batch("c2", sinktest.Awkward...)} {
		require.True(t, s.Deliver(t.Context(), c).OK)
		got := r.last(t)

		for _, secret := range []string{secretOne, secretTwo} {
			wh, err := standardwebhooks.NewWebhook(secret)
			require.NoError(t, err)
			require.NoError(t, wh.Verify(got.body, got.header))
			require.Error(t, wh.Verify(append([]byte(" "), got.body...), got.header))
		}

		other, err := standardwebhooks.NewWebhook(base64.StdEncoding.EncodeToString([]byte("another secret of 24 byte")))
		require.NoError(t, err)
		require.Error(t, other.Verify(got.body, got.header))
	}
}

// The webhook-id of a single event depends only on its source and id, so that receivers can deduplicate by it. It has no
// dot, because dots separate the parts of the signed text.
func TestMessageIDIsStableUniqueAndWithoutADot(t *testing.T) {
	c := sinktest.Batch("c1", "1")
	e := &c.Deliveries[0].Event
	e.ID = "order.1 \r\n ä"
	id := messageID(c)
	require.Regexp(t, `^evt_[0-9a-f]{32}$`, id)
	require.Equal(t, id, messageID(c))

	c.ID = "another compaction, of the same event sent again after the dedup window"
	require.Equal(t, id, messageID(c))

	e.Source = "/other"
	require.NotEqual(t, id, messageID(c), "two sources may use the same ids")

	// Source and id must not simply be concatenated.
	a, b := sinktest.Batch("c1", "1"), sinktest.Batch("c1", "1")
	a.Deliveries[0].Event.Source = "/s"
	a.Deliveries[0].Event.ID = "xid"
	b.Deliveries[0].Event.Source = "/sx"
	b.Deliveries[0].Event.ID = "id"
	require.NotEqual(t, messageID(a), messageID(b))
}

func TestEveryAttemptHasItsOwnTimestampAndTheSameID(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := newReceiver(t)
		s := newSink(t, r.URL, withSigningSecrets(secretOne))
		c := sinktest.Batch("c1", "1")

		require.True(t, s.Deliver(t.Context(), c).OK)
		time.Sleep(1100 * time.Millisecond)
		require.True(t, s.Deliver(t.Context(), c).OK)

		all := r.all()
		require.Equal(t, all[0].header.Get(HeaderID), all[1].header.Get(HeaderID))
		require.NotEqual(t, all[0].header.Get(HeaderTimestamp), all[1].header.Get(HeaderTimestamp))
	})
}

// Each error status maps to a class of failure, which decides about retries. The classify expression overrides only 418, and
// returns null to keep the default for the others.
func TestStatusesBecomeClasses(t *testing.T) {
	r := newReceiver(t)
	s := newSink(t, r.URL, func(c *Config) { c.Webhook.Classify = `response.status == 418 ? "transient" : null` })

	for status, want := range map[int]delivery.Class{
		400: delivery.ClassPermanent,
		401: delivery.ClassAuth,
		403: delivery.ClassAuth,
		404: delivery.ClassTransient,
		408: delivery.ClassTransient,
		410: delivery.ClassPermanent,
		413: delivery.ClassPermanent,
		418: delivery.ClassTransient,
		425: delivery.ClassTransient,
		429: delivery.ClassRateLimited,
		500: delivery.ClassTransient,
		503: delivery.ClassTransient,
		599: delivery.ClassTransient,
		300: delivery.ClassPermanent,
		304: delivery.ClassPermanent,
	} {
		r.response = func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }
		res := s.Deliver(t.Context(), sinktest.Batch("c", "1"))
		require.False(t, res.OK, "%d", status)
		require.Equal(t, want, res.Class, "%d", status)
		require.Equal(t, status, res.Status)
		require.Contains(t, res.Reason, fmt.Sprint(status))
	}

	for _, status := range []int{200, 201, 202, 204, 206} {
		r.response = func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }
		require.True(t, s.Deliver(t.Context(), sinktest.Batch("c", "1")).OK, "%d", status)
	}
}

func TestRedirectsAreNotFollowed(t *testing.T) {
	other, r := newReceiver(t), newReceiver(t)
	s := newSink(t, r.URL, withSigningSecrets(secretOne), func(c *Config) { c.Webhook.Headers = map[string]string{"Authorization": "Bearer x"} })

	for _, status := range []int{301, 302, 303, 307, 308} {
		r.response = func(w http.ResponseWriter, req *http.Request) { http.Redirect(w, req, other.URL, status) }
		res := s.Deliver(t.Context(), sinktest.Batch("c", "1"))
		require.False(t, res.OK)
		require.Equal(t, status, res.Status)
	}
	require.Empty(t, other.all(), "nothing reached the other host")
}

// parseRetryAfter accepts seconds, durations and dates, and takes the longest of several values. A date is measured against
// the response's Date header if there is one. Unusable values give zero.
func TestRetryAfterForms(t *testing.T) {
	now := time.Date(2026, 1, 2, 3, 4, 5, 678e6, time.UTC)
	for name, c := range map[string]struct {
		values []string
		date   string
		want   time.Duration
	}{
		"seconds":          {values: []string{"7"}, want: 7 * time.Second},
		"zero":             {values: []string{"0"}},
		"date":             {values: []string{now.Add(7 * time.Second).Format(http.TimeFormat)}, want: 7 * time.Second},
		"date, its clock":  {values: []string{"Fri, 02 Jan 2026 10:00:07 GMT"}, date: "Fri, 02 Jan 2026 10:00:00 GMT", want: 7 * time.Second},
		"past":             {values: []string{now.Add(-time.Hour).Format(http.TimeFormat)}},
		"negative":         {values: []string{"-5"}},
		"junk":             {values: []string{"1000abc"}},
		"fraction":         {values: []string{"1.5"}, want: 1500 * time.Millisecond},
		"zero fraction":    {values: []string{"12.0"}, want: 12 * time.Second},
		"exponent":         {values: []string{"5e-03"}, want: 5 * time.Millisecond},
		"units":            {values: []string{"1m30s"}, want: 90 * time.Second},
		"joined":           {values: []string{"3, 7"}, want: 7 * time.Second},
		"RFC 3339":         {values: []string{"2026-01-02T04:04:12+01:00"}, want: 7 * time.Second},
		"date with offset": {values: []string{"Fri, 02 Jan 2026 03:04:12 +0000"}, want: 7 * time.Second},
		"date in UTC":      {values: []string{"Fri, 2 Jan 2026 03:04:12 UTC"}, want: 7 * time.Second},
		"no numbers":       {values: []string{"NaN", "Inf", "0x10", "-1.5", "-5s", ".", "1.2.3"}},
		"empty":            {values: []string{""}},
		"spaces":           {values: []string{" 7 "}, want: 7 * time.Second},
		"repeated":         {values: []string{"3", "7", "x"}, want: 7 * time.Second},
		"week":             {values: []string{"604800"}, want: 7 * 24 * time.Hour},
	} {
		h := http.Header{"Retry-After": c.values}
		if c.date != "" {
			h.Set("Date", c.date)
		}
		require.Equal(t, c.want, parseRetryAfter(h, now), name)
	}

	for _, huge := range []string{"99999999999", "1.0e+999999", strings.Repeat("9", 19), strings.Repeat("9", 5000)} {
		require.Greater(t, parseRetryAfter(http.Header{"Retry-After": {huge}}, now), 365*24*time.Hour, huge[:11])
	}
	require.Zero(t, parseRetryAfter(http.Header{}, now))
}

func TestRetryAfterOfAResponseIsReported(t *testing.T) {
	r := newReceiver(t)
	r.response = func(w http.ResponseWriter, _ *http.Request) {
		now := time.Now().UTC()
		w.Header().Set("Date", now.Format(http.TimeFormat))
		w.Header().Set("Retry-After", now.Add(7*time.Second).Format(http.TimeFormat))
		w.WriteHeader(429)
	}
	res := newSink(t, r.URL).Deliver(t.Context(), sinktest.Batch("c", "1"))
	require.Equal(t, 7*time.Second, res.RetryAfter)
}

func TestNetworkFaultsAreTransientAndNameTheFault(t *testing.T) {
	resets := serveRaw(t, func(c net.Conn) { _ = c.(*net.TCPConn).SetLinger(0) })
	silent := serveRaw(t, func(c net.Conn) { _, _ = io.Copy(io.Discard, c) }) // until the client gives up
	garbage := serveRaw(t, func(c net.Conn) { _, _ = io.WriteString(c, "hello\r\n\r\n") })
	wrongCertificate := httptest.NewTLSServer(http.NotFoundHandler())
	wrongCertificate.Config.ErrorLog = log.New(io.Discard, "", 0)
	t.Cleanup(wrongCertificate.Close)

	for name, c := range map[string]struct{ url, reason string }{
		"closed port":       {"http://" + launch.FreeAddr(t), "refused"},
		"unknown host":      {"http://no-such-host.invalid/", "no-such-host.invalid"},
		"reset":             {resets, ""},
		"hangs":             {silent, "no response within 200ms"},
		"no HTTP":           {garbage, ""},
		"wrong certificate": {wrongCertificate.URL, "certificate"},
	} {
		s := newSink(t, c.url+"?token=hush", func(cfg *Config) {
			if name == "hangs" {
				cfg.Webhook.Timeout = spec.Duration(200 * time.Millisecond)
			}
		})

		res := s.Deliver(t.Context(), sinktest.Batch("c", "1"))
		require.False(t, res.OK, name)
		require.Equal(t, delivery.ClassTransient, res.Class, name)
		require.Contains(t, res.Reason, c.reason, name)
		require.NotContains(t, res.Reason, "hush", name)
		require.Zero(t, res.Status, name)
	}
}

// serveRaw responds to each connection with do, after the request's first bytes, and closes it.
func serveRaw(t *testing.T, do func(net.Conn)) (url string) {
	return "http://" + serveConnections(t, func(c net.Conn) {
		_, _ = c.Read(make([]byte, 64<<10))
		do(c)
	})
}

// A 200 is a success and a 503 a failure, even if the body then breaks off or stalls. The sink waits only for drainTime for
// the rest of it.
func TestStatusDecidesRegardlessOfTheResponseBody(t *testing.T) {
	// requireStatusDecides sends one event to a server that begins a long body, and then calls interrupt.
	requireStatusDecides := func(t *testing.T, status int, interrupt func(net.Conn)) {
		url := serveRaw(t, func(c net.Conn) {
			_, _ = fmt.Fprintf(c, "HTTP/1.1 %d x\r\nContent-Length: 100000\r\n\r\nbegin", status)
			interrupt(c)
		})
		res := newSink(t, url).Deliver(t.Context(), sinktest.Batch("c", "1"))
		require.Equal(t, status == 200, res.OK)
		require.Equal(t, status, res.Status)
	}

	for _, status := range []int{200, 503} {
		t.Run(fmt.Sprint(status, " and a reset"), func(t *testing.T) {
			requireStatusDecides(t, status, func(c net.Conn) { _ = c.(*net.TCPConn).SetLinger(0) })
		})
		bubble.Run(t, fmt.Sprint(status, " and silence"), func(t *testing.T) {
			began := time.Now()
			requireStatusDecides(t, status, func(c net.Conn) { _, _ = io.Copy(io.Discard, c) })
			require.Equal(t, drainTime, time.Since(began).Round(100*time.Millisecond))
		})
	}
}

func TestResponseIsReadWithABound(t *testing.T) {
	r := newReceiver(t)
	wrote := make(chan int64, 1)
	r.response = func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(500)
		n, _ := io.Copy(w, io.LimitReader(zeros{}, 64<<20))
		wrote <- n
	}

	res := newSink(t, r.URL).Deliver(t.Context(), sinktest.Batch("c", "1"))
	require.Len(t, res.Body.Bytes(), sink.BodyKept)
	require.Less(t, <-wrote, int64(32<<20), "the sink hangs up long before the end, whatever the sockets buffer")
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}

// Cancelling the context ends an attempt at a silent server promptly, long before the webhook's timeout of a minute.
func TestCutOffEndsSoon(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		defer close(release)
		url := serveRaw(t, func(net.Conn) { <-release })

		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(50*time.Millisecond, cancel)
		began := time.Now()
		require.False(t, newSink(t, url).Deliver(ctx, sinktest.Batch("c", "1")).OK)
		require.Less(t, time.Since(began), 2*time.Second)
	})
}

func TestConnectionsAreBoundedAndReused(t *testing.T) {
	var mu sync.Mutex
	conns := map[net.Conn]bool{}
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(5 * time.Millisecond)
		_, _ = w.Write(bytes.Repeat([]byte("x"), 2000))
	}))
	server.Config.ConnState = func(c net.Conn, s http.ConnState) {
		mu.Lock()
		defer mu.Unlock()
		if s == http.StateNew {
			conns[c] = true
		}
	}
	server.Start()
	defer server.Close()
	s := newSink(t, server.URL, func(c *Config) { c.Concurrency = 4 })

	results := make([]sink.Result, 32)
	var wg sync.WaitGroup
	for i := range results {
		wg.Go(func() { results[i] = s.Deliver(t.Context(), sinktest.Batch("c", "1")) })
	}
	wg.Wait()

	// A request beyond the limit must wait for a connection rather than fail.
	for _, result := range results {
		require.True(t, result.OK, result.Reason)
	}

	mu.Lock()
	defer mu.Unlock()
	require.LessOrEqual(t, len(conns), 4)
}

func TestSecretsAreReferencesResolvedAtEachAttempt(t *testing.T) {
	r := newReceiver(t)
	file := filepath.Join(t.TempDir(), "secret")
	s := newSink(t, r.URL, withSigningSecrets("${file:"+file+"}"), func(c *Config) {
		c.Webhook.Headers = map[string]string{"Authorization": "Bearer ${env:PENSTOCK_TEST_TOKEN}"}
	})
	t.Setenv("PENSTOCK_TEST_TOKEN", "tok")
	c := sinktest.Batch("c", "1")

	res := s.Deliver(t.Context(), c)
	require.Equal(t, delivery.ClassAuth, res.Class, "a missing secret is treated like a rejected one")
	require.Contains(t, res.Reason, file)
	require.Empty(t, r.all(), "nothing is sent unsigned")

	for _, secret := range []string{secretOne, secretTwo} { // rotation
		require.NoError(t, os.WriteFile(file, []byte(secret+"\n"), 0o600))
		require.True(t, s.Deliver(t.Context(), c).OK)
		wh, err := standardwebhooks.NewWebhook(secret)
		require.NoError(t, err)
		got := r.last(t)
		require.NoError(t, wh.Verify(got.body, got.header))
		require.Equal(t, "Bearer tok", got.header.Get("Authorization"))
	}

	// A malformed secret is not quoted.
	require.NoError(t, os.WriteFile(file, []byte("whsec_!!! hush"), 0o600))
	res = s.Deliver(t.Context(), c)
	require.Equal(t, delivery.ClassAuth, res.Class)
	require.NotContains(t, res.Reason, "hush")
}

// A secret file may be replaced by something that is no valid header value. The events are not at fault, so this is an
// authentication failure, which is retried and does not quote the value.
func TestInvalidRotatedHeaderIsAnAuthFailure(t *testing.T) {
	r := newReceiver(t)
	file := filepath.Join(t.TempDir(), "token")
	s := newSink(t, r.URL, func(c *Config) { c.Webhook.Headers = map[string]string{"Authorization": "Bearer ${file:" + file + "}"} })

	for _, bad := range []string{"hush1\nhush2", "hush\x00", "\x7fhush", "-----BEGIN\r\nhush\r\n-----END"} {
		require.NoError(t, os.WriteFile(file, []byte(bad), 0o600))
		res := s.Deliver(t.Context(), sinktest.Batch("c", "1"))
		require.Equal(t, delivery.ClassAuth, res.Class, "%q", bad)
		require.Contains(t, res.Reason, "Authorization")
		require.NotContains(t, res.Reason, "hush")
	}
	require.Empty(t, r.all())

	require.NoError(t, os.WriteFile(file, []byte("a\n"), 0o600))
	require.True(t, s.Deliver(t.Context(), sinktest.Batch("c", "1")).OK)
	require.Equal(t, "Bearer a", r.last(t).header.Get("Authorization"))
}

// An event whose content type would inject a header is never sent. No retry can help, so the failure has the class poison.
func TestHeaderThatCannotBeSentIsPoison(t *testing.T) {
	r := newReceiver(t)
	c := sinktest.Batch("c", "1")
	c.Deliveries[0].Event.DataContentType = "text/plain\r\nX-Evil: 1"

	res := newSink(t, r.URL).Deliver(t.Context(), c)
	require.Equal(t, delivery.ClassPoison, res.Class)
	require.Empty(t, r.all())
}

func TestBadConfigurationIsRejected(t *testing.T) {
	for _, cfg := range []Config{
		{}, {Webhook: spec.Webhook{URL: "/path"}}, {Webhook: spec.Webhook{URL: "ftp://x/"}}, {Webhook: spec.Webhook{URL: "http://\x00"}},
		{Webhook: spec.Webhook{URL: "http://x/", Secrets: []string{"a", "b", "c"}}},
		{Webhook: spec.Webhook{URL: "http://x/", Classify: `"sometimes"`}},
	} {
		_, err := New(cfg)
		require.Error(t, err)
	}
}

// uncachedSecrets reads each file anew, so that a test need not wait for a rotation to take effect.
type uncachedSecrets secret.Policy

func (p uncachedSecrets) Read(ctx context.Context, ref string) (string, error) {
	return secret.NewStore(secret.Policy(p)).Read(ctx, ref)
}
