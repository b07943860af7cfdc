package clients

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
)

var cancellers = []string{"go", "python", "asyncio", "typescript"}

// cancelNode starts a node whose script responds to cancellations, and returns its address. Other requests go to events.
func cancelNode(t *testing.T, events http.Handler, script func(*call, apitype.CancelRequest)) string {
	mux := http.NewServeMux()
	if events != nil {
		mux.Handle("/", events)
	}
	mux.HandleFunc("POST /v1/channels/orders/cancel", func(w http.ResponseWriter, r *http.Request) {
		var request apitype.CancelRequest
		if err := json.NewDecoder(r.Body).Decode(&request); err != nil {
			t.Errorf("decode a cancellation: %v", err)
		}
		if r.Header.Get("Authorization") != "Bearer "+token || r.Header.Get("Content-Type") != "application/json" {
			t.Errorf("a cancellation has the headers %v", r.Header)
		}
		script(&call{ResponseWriter: w, request: r}, request)
	})

	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

// answer responds to a cancellation for the emitter "remind".
func (c *call) answer(status string) {
	_ = json.NewEncoder(c).Encode(apitype.CancelResult{Emitters: []apitype.Cancellation{{Emitter: "remind", Status: status}}})
}

func (d *driver) cancelEvent(c command) report {
	d.t.Helper()
	c.Op = "cancel-event"
	return d.do(c)
}

func TestACancellationIsRetriedAtTheNextAddress(t *testing.T) {
	systems.Only(t)
	inParallel(t, func(t *testing.T, language string) {
		var addresses []string
		requests := make(chan apitype.CancelRequest, 100)
		for _, respond := range []func(*call){
			func(c *call) { c.reject(apitype.Problem{Status: 503, Type: apitype.KindNoLeader}) },
			func(c *call) { c.reject(apitype.Problem{Status: 507, Type: apitype.KindStorageFull}) },
			func(*call) { panic(http.ErrAbortHandler) },
			func(c *call) { c.page(200) },
			func(c *call) { <-c.request.Context().Done() },
			func(c *call) { c.answer(apitype.TooLate) },
		} {
			addresses = append(addresses, cancelNode(t, nil, func(c *call, r apitype.CancelRequest) {
				requests <- r
				respond(c)
			}))
		}

		d := open(t, language, command{Addresses: addresses, TimeoutMS: 1000})
		r := d.cancelEvent(command{IdempotencyKey: "k", Source: "/other"})
		require.Equal(t, map[string]string{"remind": apitype.TooLate}, r.Statuses, r.Error)
		require.GreaterOrEqual(t, len(requests), len(addresses))
		require.Equal(t, apitype.CancelRequest{Source: "/other", IdempotencyKey: "k"}, <-requests)
	}, cancellers...)
}

func TestAFailedCancellationSaysWhetherItMayHaveTakenEffect(t *testing.T) {
	systems.Only(t)
	inParallel(t, func(t *testing.T, language string) {
		var interrupted atomic.Bool
		address := cancelNode(t, nil, func(c *call, r apitype.CancelRequest) {
			switch {
			case r.ID == "held":
				<-c.request.Context().Done()
			case r.ID == "interrupted" && !interrupted.Swap(true):
				c.reject(apitype.Problem{Status: 503, Type: apitype.KindNoLeader})
			default:
				c.forbid()
			}
		})
		d := open(t, language, command{Addresses: []string{address}, TimeoutMS: int(2 * patience.Milliseconds())})

		require.Regexp(t, "^not committed: .*403", d.cancelEvent(command{ID: "forbidden"}).Error)
		require.Regexp(t, "^outcome unknown: .*403", d.cancelEvent(command{ID: "interrupted"}).Error)
		require.Regexp(t, "^outcome unknown", d.cancelEvent(command{ID: "held", TimeoutMS: 1000}).Error)
		require.Contains(t, d.cancelEvent(command{}).Error, "want either")
		require.Contains(t, d.cancelEvent(command{ID: "a", IdempotencyKey: "b"}).Error, "want either")

		d.do(command{Op: "close"})
		require.Regexp(t, "^not committed: .*closed", d.cancelEvent(command{ID: "late"}).Error)
	}, cancellers...)
}

func TestACancellationNeverOvertakesItsEvent(t *testing.T) {
	systems.Only(t)
	inParallel(t, func(t *testing.T, language string) {
		g := newGate()
		s := newScripted(t, 0, g.before((*call).commit))
		address := cancelNode(t, s.handler(0), func(c *call, r apitype.CancelRequest) {
			if _, stored := s.seen(); len(stored) == 2 && r == (apitype.CancelRequest{Source: source, ID: "queued"}) {
				c.answer(apitype.Cancelled)
				return
			}
			c.answer(apitype.NotPending)
		})
		d := open(t, language, command{Addresses: []string{address}, TimeoutMS: int(patience.Milliseconds())})
		g.plug(d, command{})
		d.enqueue(command{ID: "queued"})

		// While the event is stuck, its cancellation times out, and that of another event goes ahead.
		require.Regexp(t, "^not committed", d.cancelEvent(command{ID: "queued", TimeoutMS: 200}).Error)
		require.Equal(t, apitype.NotPending, d.cancelEvent(command{ID: "other"}).Statuses["remind"])

		time.AfterFunc(100*time.Millisecond, g.open)
		require.Equal(t, apitype.Cancelled, d.cancelEvent(command{ID: "queued"}).Statuses["remind"])
	}, cancellers...)
}

func TestEachLibraryCancelsAtARealCluster(t *testing.T) {
	systems.Only(t)
	c := startCluster(t, "")
	spec := json.RawMessage(`{"name":"bookings","semantics":"at-least-once","order":"none","emitters":[
		{"name":"survey","kind":"webhook","delay":"24h","webhook":{"url":"https://mail.example.com/survey"}},
		{"name":"reminder","kind":"webhook","delay":"1h","webhook":{"url":"https://mail.example.com/remind"}}]}`)
	require.NoError(t, client.Retry{For: patience}.Do(t.Context(), func() error {
		_, err := c.api.PutChannel(t.Context(), "bookings", spec, client.PutOptions{})
		return err
	}))
	both := func(status string) map[string]string { return map[string]string{"survey": status, "reminder": status} }

	for _, language := range cancellers {
		d := open(t, language, command{Addresses: c.Addresses(), Channel: "bookings"})
		d.enqueue(command{ID: language})
		r := d.cancelEvent(command{ID: language})
		require.Equal(t, both(apitype.Cancelled), r.Statuses, "%s: %s", language, r.Error)
		require.Equal(t, both(apitype.NotPending), d.cancelEvent(command{ID: language}).Statuses, language)

		options := client.SendOptions{
			IdempotencyKey: "key-" + language,
			Header:         http.Header{"Penstock-Source": {"/other"}},
		}
		_, err := c.api.Send(t.Context(), "bookings", []byte(`{}`), "application/json", options)
		require.NoError(t, err)
		r = d.cancelEvent(command{IdempotencyKey: options.IdempotencyKey, Source: "/other"})
		require.Equal(t, both(apitype.Cancelled), r.Statuses, "%s: %s", language, r.Error)
	}

	guide, err := os.ReadFile("../../docs/guides/later.md")
	require.NoError(t, err)
	example := regexp.MustCompile("(?s)```python\n(.*?)```").FindSubmatch(guide)
	require.NotNil(t, example)
	program := strings.ReplaceAll(string(example[1]), "127.0.0.1:7070", c.Addresses()[0])
	out := bash(t, repository(t), fmt.Sprintf("PYTHONPATH=client/python python3 -B - <<'END'\n%sEND", program))
	require.Contains(t, out, "'reminder': 'cancelled'")
}
