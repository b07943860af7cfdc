package console

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/wait"
)

// hostile has a script, markup, quotes and a character that turns the text around. A response or a payload can also have
// control characters.
const (
	hostile      = `<script>window.hacked=1</script><img src=x onerror="window.hacked=1">'` + "\u202egnp.exe"
	hostileShown = `<script>window.hacked=1</script><img src=x onerror="window.hacked=1">'\u202egnp.exe`
	webhookKey   = "a-literal-key"
)

// shop is the channels of a small company, and their destinations.
type shop struct {
	*cluster
	url  string
	sent atomic.Int64
	// While these are set, billing rejects refunds and unknown customers, ci returns 503, and shipping rejects all.
	billingRejects, ciIsDown, shippingRejects atomic.Bool
	lastKey                                   atomic.Value // that warehouse has got
}

func openShop(t testing.TB, c *cluster) *shop {
	s := &shop{cluster: c}
	destination := httptest.NewServer(s)
	t.Cleanup(destination.Close)
	s.url = destination.URL
	s.put(t, "orders", `"order":"none","emitters":[
		{"name":"warehouse","kind":"webhook","webhook":{"url":"URL/warehouse","headers":{"X-Key":"`+webhookKey+`"}}},
		{"name":"billing","kind":"webhook","types":["order.paid","order.refunded"],"webhook":{"url":"URL/billing"}}]`)
	s.put(t, "payments", paymentsSpec(false))
	s.put(t, "github", `"order":"none","emitters":[{"name":"ci","kind":"webhook","webhook":{"url":"URL/ci"}}]`)
	return s
}

func paymentsSpec(gap bool) string {
	return fmt.Sprintf(`"order":"key","types":["payment.settled"],"on_invalid":"poison",
		"sources":[{"name":"bank","plugin":{"name":"bank","config":{"gap":%t}}}],
		"emitters":[{"name":"shipping","kind":"webhook","webhook":{"url":"URL/shipping"}}]`, gap)
}

func (s *shop) put(t testing.TB, name, fields string) {
	spec := `{"semantics":"at-least-once",` + strings.ReplaceAll(fields, "URL", s.url) + "}"
	s.retry(t, "put "+name, func() error {
		_, err := s.api.PutChannel(t.Context(), name, json.RawMessage(spec), client.PutOptions{})
		return err
	})
}

// retry gets over an election, which a busy machine can cause at any time.
func (s *shop) retry(t testing.TB, what string, call func() error) {
	wait.For(t, what, func() error {
		err := call()
		if !client.Retryable(err) {
			require.NoError(t, err, what)
		}
		return err
	})
}

func (s *shop) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	has := func(text string) bool { return strings.Contains(string(body)+r.Header.Get("Ce-Type"), text) }
	switch path := r.URL.Path; {
	case path == "/warehouse":
		s.lastKey.Store(r.Header.Get("X-Key"))
	case path == "/billing" && s.billingRejects.Load() && has("order.refunded"):
		http.Error(w, "currency is required", http.StatusUnprocessableEntity)
	case path == "/billing" && s.billingRejects.Load() && has("c-unknown"):
		http.Error(w, "no such customer", http.StatusBadRequest)
	case path == "/ci" && s.ciIsDown.Load():
		http.Error(w, "no healthy upstream", http.StatusServiceUnavailable)
	case path == "/shipping" && s.shippingRejects.Load():
		http.Error(w, "the address has no postcode", http.StatusUnprocessableEntity)
	case path == "/moved":
		http.Redirect(w, r, "/login", http.StatusFound)
	case path == "/evil":
		http.Error(w, hostile+"\x1b[2J", http.StatusUnprocessableEntity)
	}
}

// events returns a request with n new events.
func (s *shop) events(kind, customer string, n int) []byte {
	var batch []map[string]any
	for range n {
		id := fmt.Sprint("ord-", 48_000+s.sent.Add(1))
		batch = append(batch, map[string]any{
			"specversion": "1.0", "id": id, "source": "shop/checkout", "type": kind, "partitionkey": customer,
			"data": map[string]any{"order": id, "customer": customer, "amount": 4990, "items": []any{map[string]any{"sku": "KB-220", "gift": false}}},
		})
	}
	body, _ := json.Marshal(batch) // these types cannot fail
	return body
}

const batchType = "application/cloudevents-batch+json"

// send returns the last of n new events.
func (s *shop) send(t testing.TB, channel, kind, customer string, n int) (last apitype.SentEvent) {
	body := s.events(kind, customer, n)
	s.retry(t, "send to "+channel, func() error {
		result, err := s.api.Send(t.Context(), channel, body, batchType, client.SendOptions{Detail: true})
		if err == nil {
			last = result.Events[n-1]
		}
		return err
	})
	return last
}

// breakAll causes each kind of trouble, and waits until the cluster knows of it. It returns a dead letter's event.
func (s *shop) breakAll(t testing.TB) (refund apitype.SentEvent) {
	s.billingRejects.Store(true)
	s.ciIsDown.Store(true)
	s.shippingRejects.Store(true)
	s.send(t, "github", "push", "main", 40)
	refund = s.send(t, "orders", "order.refunded", "c-1041", 12)
	s.send(t, "orders", "order.paid", "c-unknown", 3)
	s.send(t, "payments", "payment.settled", "c-7", 4)
	s.send(t, "payments", "payment.guessed", "c-8", 2)
	s.awaitEmitter(t, "github", "ci", func(e apitype.Emitter) bool { return e.State == apitype.EmitterDown })
	s.awaitEmitter(t, "orders", "billing", func(e apitype.Emitter) bool { return e.Ledger.Dead >= 15 })
	s.awaitEmitter(t, "payments", "shipping", func(e apitype.Emitter) bool { return e.ParkedKeys > 0 && e.Ledger.Poison == 2 })
	return refund
}

func (s *shop) awaitEmitter(t testing.TB, channel, name string, ok func(apitype.Emitter) bool) {
	t.Helper()
	wait.For(t, "a state of "+channel+"/"+name, func() error {
		e, err := s.api.Emitter(t.Context(), channel, name)
		if err == nil && !ok(e.Emitter) {
			return fmt.Errorf("it is %+v", e.Emitter)
		}
		return err
	})
}

// slowReplay starts a job for billing's dead letters of one type. At its rate it does not end during a test.
func (s *shop) slowReplay(t testing.TB, kind string) (job apitype.Job) {
	s.retry(t, "start a job", func() (err error) {
		job, err = s.api.StartJob(t.Context(), apitype.JobRequest{
			Kind:     apitype.JobDeadLetters,
			Selector: apitype.Selector{Channel: "orders", Emitter: "billing", Type: kind},
			Rate:     "1/h",
		})
		return err
	})
	return job
}

// pages returns the address of each page by a name, for an event of orders and a job. Without a job, it has no such page.
func pages(event apitype.SentEvent, job string) [][2]string {
	all := [][2]string{
		{"overview", "?last=15m"}, {"events", "events?channel=orders"}, {"event", "event?channel=orders&position=" + event.Position.String()},
		// Without all=1, a slow search shows an interim page that reloads while the test is looking at it.
		{"find", "find?all=1&q=c-1041"}, {"find-many", "find?all=1&q=c-1001"}, {"find-none", "find?all=1&q=nowhere"},
		{"channels", "channels"}, {"channel", "channel?name=payments"}, {"spec", "channel?name=payments&tab=spec"}, {"new-channel", "channel"},
		{"emitters", "emitters"}, {"emitter", "emitter?channel=github&name=ci&last=15m"}, {"source", "source?channel=payments&name=bank&last=15m"},
		{"dead-letters", "dead-letters"}, {"parked", "dead-letters?state=parked"}, {"jobs", "jobs"}, {"cluster", "cluster?last=15m"},
		{"range", "range?channel=orders&emitter=warehouse&since=1h"},
		{"audit", "audit"}, {"missing", "emitter?channel=orders&name=nobody"}, {"login", "login"},
	}
	if job != "" {
		all = append(all, [2]string{"job", "job?id=" + job})
	}
	return all
}
