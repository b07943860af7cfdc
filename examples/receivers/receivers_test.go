//go:build linux

package receivers

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/emit/webhook"
	"penstock/event"
	"penstock/internal/spec"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
)

const (
	secret      = "whsec_c2VjcmV0IG9mIHRoZSByZWNlaXZlcnM" // without padding
	otherSecret = "whsec_YW5vdGhlciBzZWNyZXQgZW50aXJlbHk="
)

func TestReceiversApplyEachEventOnce(t *testing.T) {
	systems.Only(t)
	db := startDatabase(t)
	binary := filepath.Join(t.TempDir(), "payments")
	output(t, exec.Command("go", "-C", "go", "build", "-buildvcs=false", "-o", binary))
	for language, command := range map[string][]string{
		"go": {binary}, "python": {"/usr/bin/python3", "-B", "python/main.py"}, "node": {"node", "node/main.js"},
	} {
		t.Run(language, func(t *testing.T) {
			db.query(t, "TRUNCATE payments, mail_outbox, penstock_seen")
			p := program{db, command}
			t.Run("killed between any two steps", p.testKills)
			t.Run("duplicates in every mode", p.testModes)
			t.Run("concurrent duplicates", p.testConcurrentDuplicates)
			t.Run("two emitters and one service", p.testTwoEmitters)
			t.Run("forged requests", p.testForgeries)
		})
	}
}

// program is one of the example receivers.
type program struct {
	db      *database
	command []string
}

func (p program) start(t *testing.T) (address string, kill func()) {
	cmd := exec.Command(p.command[0], p.command[1:]...)
	cmd.Env = append(os.Environ(), "PORT=0", "WEBHOOK_SECRET="+secret, "DATABASE_URL="+p.db.url,
		"NODE_PATH=../../bin/node_modules")
	cmd.Stderr = t.Output()
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	kill = sync.OnceFunc(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	t.Cleanup(kill)
	line, err := bufio.NewReader(out).ReadString('\n')
	require.NoError(t, err, "the receiver did not start: run make receiver-deps")
	return strings.TrimSpace(line), kill
}

func payment(id string, cents int) event.Event {
	return event.Event{ID: id, Source: "/café", Type: "paid", DataKind: event.DataJSON, Data: fmt.Appendf(nil, `{"cents":%d}`, cents)}
}

// deliver makes one attempt with Penstock's webhook emitter. It returns the status, or 0 without a response.
func deliver(t *testing.T, address string, events ...event.Event) int {
	s, err := webhook.New(webhook.Config{Webhook: spec.Webhook{
		URL:     address,
		Secrets: []string{otherSecret, secret},
		Timeout: spec.Duration(time.Minute),
	}})
	require.NoError(t, err)
	defer s.Close()
	c := sink.Batch{ID: "c0ffee", First: 1, Last: uint64(len(events))}
	for _, e := range events {
		c.Deliveries = append(c.Deliveries, sink.Delivery{Event: e})
	}
	return s.Deliver(t.Context(), &c).Status
}

// testKills sends SIGKILL before and after each of BEGIN, seen, the effect, mark and COMMIT.
func (p program) testKills(t *testing.T) {
	const points = 10
	address, kill := p.start(t)
	for point := 1; point <= points; point++ {
		e := payment(fmt.Sprint("kill-", point), 1)
		p.db.killAt(point, kill)
		require.Zero(t, deliver(t, address, e), "point %d: responded before the commit", point)
		require.Equal(t, point == points, p.db.paid(t, e.ID) == "1", "point %d: only the last is after the commit", point)

		address, kill = p.start(t)
		require.Equal(t, 204, deliver(t, address, e))
		require.Equal(t, "1", p.db.paid(t, e.ID), "point %d", point)
	}
}

func (p program) testModes(t *testing.T) {
	address, _ := p.start(t)
	small, large, elsewhere := payment("a b+ü%", 1), payment("large", 1), payment("large", 10)
	large.Subject, elsewhere.Source = strings.Repeat("ü", 2000), "/other"
	elsewhere.DataKind, elsewhere.DataContentType = event.DataBinary, "application/json"
	require.Equal(t, 204, deliver(t, address, small))
	require.Equal(t, 204, deliver(t, address, large))
	require.Equal(t, 500, deliver(t, address, elsewhere, payment("fails first", -1)))
	require.Equal(t, 204, deliver(t, address, small, large, elsewhere, payment("fails first", 1)))
	for id, want := range map[string]string{small.ID: "1", large.ID: "11", "fails first": "1"} {
		require.Equal(t, want, p.db.paid(t, id), id)
	}
}

func (p program) testConcurrentDuplicates(t *testing.T) {
	address, _ := p.start(t)
	// A slow effect lets all requests pass seen before the first one commits.
	p.db.query(t, "ALTER TABLE payments ADD CONSTRAINT slow CHECK (pg_sleep(0.5)::text = '') NOT VALID")
	defer p.db.query(t, "ALTER TABLE payments DROP CONSTRAINT slow")
	var requests sync.WaitGroup
	for range 4 {
		requests.Go(func() { deliver(t, address, payment("race", 1)) })
	}
	requests.Wait()
	require.Equal(t, "1", p.db.paid(t, "race"))
}

// testTwoEmitters runs the survey and the reminder of docs/guides/later.md, which send one event to two routes of a service.
func (p program) testTwoEmitters(t *testing.T) {
	address, _ := p.start(t)
	c := testcluster.Start(t, testcluster.Options{Size: 1, Single: true, Env: []string{"PENSTOCK_SECRET_MAIL=" + secret}})
	api := c.Client()

	guide, err := os.ReadFile("../../docs/guides/later.md")
	require.NoError(t, err)
	recipe := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindStringSubmatch(string(guide))[1]
	apply := exec.Command(c.Binary, "--addr", c.Nodes[0].HTTP, "channel", "apply", "-f", "-")
	apply.Stdin = strings.NewReader(strings.NewReplacer(
		"24h", "1s",
		"https://mail.example.com", address,
		"webhook: {", `webhook: {secrets: ["${env:PENSTOCK_SECRET_MAIL}"], `,
	).Replace(recipe))
	output(t, apply)

	const booking = `{"specversion":"1.0","source":"/billing","id":"reminder-1043","type":"made","data":{"starts_at":"2020-01-05T14:00:00Z"}}`
	response, err := http.Post("http://"+c.Nodes[0].HTTP+"/v1/channels/bookings/events", "application/cloudevents+json", strings.NewReader(booking))
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	require.Equal(t, 200, response.StatusCode)

	wait.For(t, "both emitters deliver the event", func() error {
		ledger, err := api.Ledger(t.Context(), "bookings")
		if err == nil && ledger.Emitters[0].Delivered+ledger.Emitters[1].Delivered < 2 {
			return fmt.Errorf("the ledger has %+v", ledger.Emitters)
		}
		return err
	})

	const mails = "SELECT string_agg(template, ' ' ORDER BY template) FROM mail_outbox"
	require.Equal(t, "reminder survey", p.db.query(t, mails))

	duplicate, err := event.ParseStructured([]byte(booking))
	require.NoError(t, err)
	for _, path := range []string{"/survey", "/remind", "/survey?again"} {
		require.Equal(t, 204, deliver(t, address+path, duplicate), path)
	}
	require.Equal(t, 404, deliver(t, address+"/other", duplicate))
	require.Equal(t, "reminder survey", p.db.query(t, mails), "each handler skips its own duplicate")
}

func (p program) testForgeries(t *testing.T) {
	address, _ := p.start(t)
	target, err := url.Parse(address)
	require.NoError(t, err)
	e := payment("forged", 1)
	deliverChanged := func(change func(*http.Request)) int {
		proxy := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(target)
			change(r.Out)
		}})
		defer proxy.Close()
		return deliver(t, proxy.URL, e)
	}
	signed := func(secret string, offset time.Duration) func(*http.Request) {
		signer, err := standardwebhooks.NewWebhook(strings.TrimSuffix(secret, "=") + "=") // that library needs the padding
		require.NoError(t, err)
		return func(r *http.Request) {
			at := time.Now().Add(offset)
			signature, _ := signer.Sign(r.Header.Get("webhook-id"), at, e.Data)
			r.Header.Set("webhook-signature", signature)
			r.Header.Set("webhook-timestamp", fmt.Sprint(at.Unix()))
		}
	}
	for name, change := range map[string]func(*http.Request){
		"wrong secret": signed(otherSecret, 0),
		"old":          signed(secret, -10*time.Minute),
		"future":       signed(secret, 10*time.Minute),
		"unsigned":     func(r *http.Request) { r.Header.Del("webhook-signature") },
		"other id":     func(r *http.Request) { r.Header.Set("ce-id", "new") },
		"other body":   func(r *http.Request) { r.Body = io.NopCloser(bytes.NewReader(payment("", 9).Data)) },
	} {
		require.Equal(t, 401, deliverChanged(change), name)
	}
	require.Equal(t, "0", p.db.paid(t, e.ID))
	require.Equal(t, 204, deliverChanged(signed(secret, -time.Minute)))
}
