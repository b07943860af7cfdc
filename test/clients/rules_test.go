package clients

import (
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
)

// rules are those of docs/guides/sending.md and docs/reference/producers.md.
var rules = map[string]func(t *testing.T, language string){
	"events gather while a request is under way":          gathers,
	"a request has all that the event has":                encodes,
	"a short response gives each event its position":      expandsShortResponses,
	"a short response must account for each event":        checksShortResponses,
	"a lost response is retried with the same ids":        retriesLostResponses,
	"an unknown outcome stays unknown after a rejection":  staysUnknown,
	"a retry ends before the dedup window does":           stopsRetrying,
	"an unavailable node is left at once":                 failsOver,
	"a vanished node is left, with an unknown outcome":    leavesVanishedNode,
	"a full node is left, even if it leads":               leavesFullLeader,
	"each node gets its pause when all are full":          pausesWhenAllAreFull,
	"an overloaded node gets its pause":                   honoursRetryAfter,
	"a request that never fits a limit shrinks":           shrinks,
	"an interim response is no rejection":                 awaitsFinalResponse,
	"a final rejection is not retried":                    failsPromptly,
	"a request of conflicts is neither retried nor split": failsConflicts,
	"an invalid event fails alone, at a linear cost":      isolates,
	"a request that is too large is split in order":       splits,
	"a deadline gives the true outcome":                   meetsDeadlines,
	"a cancelled event is never sent":                     cancels,
	"a full producer blocks its caller":                   blocks,
	"close sends what waits and rejects the rest":         flushes,
	"close with a deadline gives each event its outcome":  abandons,
	"the producer finds the leader among its addresses":   followsLeader,
	"the producer comes to rest behind load balancers":    restsBehindBalancers,
	"the producer does not keep trying a broken leader":   shunsLeader,
	"TLS verifies the node":                               verifiesNodes,
	"a malformed address is rejected":                     checksAddresses,
	"a connection that the node ends is replaced":         reconnects,
	"https follows HTTPS_PROXY and NO_PROXY":              usesProxy,
	"no error and no log has the token":                   hidesToken,
}

func keepsEachRule(t *testing.T, language string) {
	for name, rule := range rules {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			rule(t, language)
		})
	}
}

func TestTheGoProducerKeepsEachRule(t *testing.T) { keepsEachRule(t, "go") }

func TestTheOtherProducersKeepEachRule(t *testing.T) {
	systems.Only(t)
	inParallel(t, keepsEachRule, "python", "asyncio", "typescript")
}

func gathers(t *testing.T, language string) {
	d, s, g := gated(t, language, command{}, (*call).commit)
	for range 50 {
		d.enqueue(command{})
	}
	g.open()
	var ids []string
	for n := range d.events {
		r := d.expect(n, committed)
		require.Equal(t, fmt.Sprint(n+1, ".0"), r.Position)
		require.False(t, r.Duplicate, "each event gets an id of its own")
		ids = append(ids, r.ID)
	}
	s.requireStored(ids...)
	require.Len(t, s.nodes(), 2)
}

func expandsShortResponses(t *testing.T, language string) {
	const index = 1<<53 + 1 // which a JavaScript number cannot hold
	d, _, g := gated(t, language, command{}, func(c *call) {
		if c.number == 0 || c.request.Header.Get(apitype.HeaderPrefer) != apitype.PreferMinimal {
			c.commit()
			return
		}
		first := apitype.Position{Index: index, Ordinal: 8}
		_ = json.NewEncoder(c).Encode(apitype.SendResult{Index: index, Accepted: len(c.ids), First: first})
	})
	ids := d.enqueueMany("e", 4, command{})
	g.open()

	for i, id := range ids {
		want := report{Kind: "outcome", N: 1 + i, Outcome: committed, ID: id, Position: fmt.Sprint(index, ".", 8+i)}
		require.Equal(t, want, d.outcome(want.N))
	}
}

func checksShortResponses(t *testing.T, language string) {
	wrong := []string{`{"accepted":2,"first":"7.0"}`, `{"accepted":1}`, `{"accepted":1,"first":"soon"}`}
	s := newScripted(t, len(wrong)+1, func(c *call) {
		if c.number < len(wrong) {
			_, _ = c.Write([]byte(wrong[c.number]))
			return
		}
		c.commit()
	})

	d := open(t, language, command{Addresses: s.addresses})
	require.Equal(t, "1.0", d.expect(d.enqueue(command{}), committed).Position)
	require.Len(t, s.nodes(), len(wrong)+1)
}

func encodes(t *testing.T, language string) {
	bodies := make(chan []map[string]any, 1)
	d, s, g := gated(t, language, command{}, func(c *call) {
		var events []map[string]any
		_ = json.Unmarshal(c.body, &events) // the handler has checked it
		bodies <- events
		c.commit()
	})
	at, trace := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC), "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	d.enqueue(command{
		ID:         "a",
		Key:        "Zürich",
		Subject:    "s",
		Schema:     "urn:v1",
		Time:       at,
		Data:       map[string]any{"a": "<ü>"},
		Extensions: map[string]string{"traceparent": trace},
	})
	d.expect(d.enqueue(command{Unencodable: true}), notCommitted)
	require.Contains(t, d.expect(d.enqueue(command{Extensions: map[string]string{"id": "x"}}), notCommitted).Error, "extension id")
	d.enqueue(command{ID: "b", Bytes: []byte{0, 255}, Extensions: map[string]string{"tracestate": ""}})
	d.enqueue(command{ID: "c", Data: "text", ContentType: "text/plain"})
	d.enqueue(command{ID: "d", Data: ""})
	g.open()
	d.expectRest(4, committed)
	events := <-bodies
	sent, err := time.Parse(time.RFC3339, events[0]["time"].(string))
	require.NoError(t, err)
	require.True(t, at.Equal(sent))
	delete(events[0], "time")
	want := []map[string]any{
		{"id": "a", "partitionkey": "Zürich", "subject": "s", "dataschema": "urn:v1", "traceparent": trace,
			"datacontenttype": "application/json", "data": map[string]any{"a": "<ü>"}},
		{"id": "b", "datacontenttype": "application/octet-stream", "data_base64": "AP8="},
		{"id": "c", "datacontenttype": "text/plain", "data": "text"},
		{"id": "d", "datacontenttype": "application/json", "data": ""},
	}
	for _, e := range want {
		e["specversion"], e["source"], e["type"] = "1.0", source, "t"
	}
	require.Equal(t, want, events)
	calls, _ := s.seen()
	require.Equal(t, "Bearer "+token, calls[0].request.Header.Get("Authorization"))
}

// lostResponses are the ways in which a committed request can look to its sender.
var lostResponses = []func(*call){
	func(*call) { panic(http.ErrAbortHandler) },
	func(c *call) { c.Header().Set("Content-Length", "100"); fmt.Fprint(c, `{"events":[`) },
	func(c *call) {
		c.reject(apitype.Problem{Status: 504, Type: apitype.KindUnknownOutcome, Committed: "unknown"})
	},
	func(c *call) {
		c.reject(apitype.Problem{Status: 500, Type: apitype.KindInternal, Committed: "unknown"})
	},
	func(c *call) { c.page(408) },
	func(c *call) { c.page(502) },
	func(c *call) { c.page(503) },
	func(c *call) { c.page(200) },
	func(c *call) { fmt.Fprint(c, `{"events":[]}`) },
	func(c *call) { <-c.request.Context().Done() },
	func(c *call) { // a response that trickles
		for ; c.request.Context().Err() == nil; time.Sleep(20 * time.Millisecond) {
			fmt.Fprint(c, " ")
			_ = http.NewResponseController(c.ResponseWriter).Flush()
		}
	},
}

// losing stores all events. It responds to the event "lost-N" with lostResponses[N], and passes its retries to then.
func losing(then func(*call)) func(*call) {
	seen := make([]atomic.Bool, len(lostResponses))
	return func(c *call) {
		c.store()
		var n int
		switch _, err := fmt.Sscanf(c.ids[0], "lost-%d", &n); {
		case err != nil:
			c.commit()
		case seen[n].Swap(true):
			then(c)
		default:
			lostResponses[n](c)
		}
	}
}

func retriesLostResponses(t *testing.T, language string) {
	s := newScripted(t, 2, losing((*call).commit))
	d := open(t, language, command{Addresses: s.addresses, TimeoutMS: 300})
	var ids []string
	for n := range lostResponses {
		ids = append(ids, fmt.Sprint("lost-", n))
		require.True(t, d.expect(d.enqueue(command{ID: ids[n]}), committed).Duplicate)
	}
	s.requireStored(ids...)
}

// Each lost response follows a success, because HTTP libraries tend to retry a request that fails on a used connection.
func staysUnknown(t *testing.T, language string) {
	s := newScripted(t, 1, losing((*call).forbid))
	d := open(t, language, command{Addresses: s.addresses, TimeoutMS: 300})
	for n := range lostResponses {
		d.expect(d.enqueue(command{}), committed)
		require.Equal(t, 403, d.expect(d.enqueue(command{ID: fmt.Sprint("lost-", n)}), unknown).Status)
	}
}

func stopsRetrying(t *testing.T, language string) {
	s := newScripted(t, 1, losing((*call).commit))
	d := open(t, language, command{Addresses: s.addresses, RetryForMS: 10}) // less than any pause
	require.Contains(t, d.expect(d.enqueue(command{ID: "lost-0"}), unknown).Error, "forgotten")
	d.expect(d.enqueue(command{ID: "later"}), committed)
	require.Len(t, s.nodes(), 2)
}

func failsOver(t *testing.T, language string) {
	s := newScripted(t, 2, func(c *call) {
		if c.node == 0 {
			c.reject(apitype.Problem{Status: 503, Type: apitype.KindNoLeader, RetryAfterSeconds: 30})
			return
		}
		c.forbid()
	})
	d := open(t, language, command{Addresses: append([]string{launch.FreeAddr(t)}, s.addresses...)})
	require.Equal(t, 403, d.expect(d.enqueue(command{TimeoutMS: 29_000}), notCommitted).Status)
	require.Equal(t, []int{0, 1}, s.nodes())
}

func honoursRetryAfter(t *testing.T, language string) {
	s := newScripted(t, 2, func(c *call) {
		switch c.number {
		case 0:
			c.Header().Set("Retry-After", "1.0") // a gateway may send a fraction
			c.reject(apitype.Problem{Status: 429, Type: apitype.KindQuota})
		case 1:
			c.reject(apitype.Problem{Status: 429, Type: apitype.KindOverloaded})
		default:
			c.commit()
		}
	})
	d := open(t, language, command{Addresses: s.addresses})
	d.expect(d.enqueue(command{}), committed)
	calls, _ := s.seen()
	require.Equal(t, []int{0, 0, 0}, s.nodes())
	require.GreaterOrEqual(t, calls[1].at.Sub(calls[0].at), time.Second)
	require.GreaterOrEqual(t, calls[2].at.Sub(calls[1].at), 90*time.Millisecond, "the second pause is at least 100 ms")
}

// A channel with dedup.on_full: reject responds like this to more new ids than its dedup.max_keys.
func shrinks(t *testing.T, language string) {
	d, s, g := gated(t, language, command{}, func(c *call) {
		if len(c.ids) > 4 {
			c.reject(apitype.Problem{Status: 429, Type: apitype.KindOverloaded})
			return
		}
		c.commit()
	})
	ids := d.enqueueMany("a", 8, command{})
	g.open()
	d.expectRest(0, committed)
	s.requireStored(append([]string{"plug"}, ids...)...)
}

func awaitsFinalResponse(t *testing.T, language string) {
	s := newScripted(t, 1, func(c *call) {
		if c.number == 0 {
			c.WriteHeader(http.StatusProcessing)
		}
		c.commit()
	})
	d := open(t, language, command{Addresses: s.addresses})
	d.expect(d.enqueue(command{}), committed)
}

func failsPromptly(t *testing.T, language string) {
	statuses := []int{401, 403, 404, 307}
	elsewhere := newScripted(t, 1, (*call).commit)
	s := newScripted(t, 1, func(c *call) {
		c.Header().Set("Location", "http://"+elsewhere.addresses[0]+c.request.RequestURI)
		c.page(statuses[c.number%len(statuses)])
	})
	d := open(t, language, command{Addresses: s.addresses})
	for _, status := range statuses {
		require.Equal(t, status, d.expect(d.enqueue(command{}), notCommitted).Status)
	}
	require.Len(t, s.nodes(), len(statuses))
	require.Empty(t, elsewhere.nodes())
}

func failsConflicts(t *testing.T, language string) {
	d, s, g := gated(t, language, command{}, func(c *call) {
		if c.number > 1 {
			c.commit()
			return
		}
		c.reject(apitype.Problem{Status: 422, Type: apitype.KindReusedID, Detail: "it names only the first id"})
	})
	d.enqueueMany("reused", 10, command{})
	g.open()

	// The error is that of a conflict in a 200, because a caller cannot choose which events share a request.
	for n := 1; n <= 10; n++ {
		require.Equal(t, "not committed: the channel has another event with this id", d.expect(n, notCommitted).Error)
	}

	d.expect(d.enqueue(command{ID: "later"}), committed)
	s.requireStored("plug", "later")
	require.Len(t, s.nodes(), 3)
}

func isolates(t *testing.T, language string) {
	d, s, g := gated(t, language, command{}, func(c *call) {
		switch at := slices.IndexFunc(c.ids, func(id string) bool { return strings.HasPrefix(id, "bad") }); {
		case at >= 0:
			c.reject(apitype.Problem{Status: 400, Type: apitype.KindBadEvent, Ordinal: &at})
		case slices.Contains(c.ids, "disliked0"):
			c.page(400)
		default:
			c.commit()
		}
	})
	stored, want := []string{"plug"}, []string{committed}
	for _, run := range []struct {
		prefix, outcome string
		events          int
	}{{"a", committed, 200}, {"bad", notCommitted, 300}, {"b", committed, 200}, {"disliked", notCommitted, 1}, {"c", committed, 200}} {
		if ids := d.enqueueMany(run.prefix, run.events, command{}); run.outcome == committed {
			stored = append(stored, ids...)
		}
		want = append(want, slices.Repeat([]string{run.outcome}, run.events)...)
	}
	g.open()
	for n, outcome := range want {
		d.expect(n, outcome)
	}
	s.requireStored(stored...)
	calls, _ := s.seen()
	sent := 0
	for _, c := range calls {
		sent += len(c.ids)
	}
	require.Less(t, sent, 6*d.events)
}

func splits(t *testing.T, language string) {
	var rejected atomic.Int64
	d, s, g := gated(t, language, command{}, func(c *call) {
		if c.size <= 10_000 {
			c.commit()
			return
		}
		rejected.Add(1)
		c.page(413)
	})
	first := d.enqueueMany("a", 300, command{Pad: 400})
	huge := d.enqueue(command{Pad: 20_000})
	last := d.enqueueMany("b", 100, command{Pad: 400})
	g.open()
	require.Equal(t, 413, d.expect(huge, notCommitted).Status)
	d.expectRest(huge+1, committed)
	s.requireStored(slices.Concat([]string{"plug"}, first, last)...)
	require.Less(t, rejected.Load(), int64(10), "the producer remembers the limit")
}

func verifiesNodes(t *testing.T, language string) {
	s := newScripted(t, 0, (*call).commit)
	server := httptest.NewUnstartedServer(s.handler(0))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	t.Cleanup(server.Close)
	outsider := open(t, language, command{Addresses: []string{server.URL}})
	outsider.enqueue(command{})
	outsider.until("a retry", func() bool { return outsider.retries > 0 })

	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	d := open(t, language, command{Addresses: []string{server.Listener.Addr().String()}, CA: string(ca)})
	d.expect(d.enqueue(command{ID: "a"}), committed)
	d.expect(d.enqueue(command{ID: "b"}), committed)
	s.requireStored("a", "b")
}

func checksAddresses(t *testing.T, language string) {
	d := start(t, language)
	for _, addresses := range [][]string{nil, {"host"}, {"ftp://host:1"}, {"http://host:1/path"}} {
		require.Contains(t, d.do(command{Op: "open", Channel: "c", Addresses: addresses}).Error, "address", addresses)
	}
	for _, address := range []string{"http://me:hidden@host:1", "https://me:hidden@host/path"} {
		rejection := d.do(command{Op: "open", Channel: "c", Addresses: []string{address}}).Error
		require.Contains(t, rejection, "password")
		require.NotContains(t, rejection, "hidden")
	}
	require.Empty(t, d.do(command{Op: "open", Channel: "c", Addresses: []string{"[::1]:80", "https://host", "http://host:1/"}}).Error)
}
