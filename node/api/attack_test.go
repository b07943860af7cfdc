package api

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/systems"
)

// An operator tries to bury an action: first with flood.json, which changes nothing, and then with real actions.
func TestAnOperatorCannotFloodOutAnAction(t *testing.T) {
	systems.Only(t)
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.DeadLetters("n2", 1)
		s.call("POST", "/v1/emitters/c/e/pause", `{"reason":"evil deed"}`).ok(nil)
		req := apitype.ActionRequest{Reason: strings.Repeat("x", 1000)}
		for i := range 50 {
			req.IDs = append(req.IDs, fmt.Sprintf("%064d", i))
		}
		flood, err := json.Marshal(req)
		require.NoError(t, err)
		before := s.Applied()
		for range 100 {
			s.call("POST", "/v1/dlq/replay", string(flood)).ok(nil)
		}
		require.Equal(t, before, s.Applied())

		for _, c := range []struct {
			action  string
			quota   int
			request func(int) response
		}{
			{"emitter.pause", 17_500, func(i int) response { return s.call("POST", "/v1/emitters/c/e/"+[]string{"resume", "pause"}[i%2], "") }},
			{"cluster.join", 2187, func(int) response { return s.call("POST", "/v1/cluster/members", `{"id":"n3"}`) }},
		} {
			// To save time, most of the flood is committed directly.
			for range c.quota - 10 {
				id := [16]byte(uuid.New())
				s.Commit(command.AuditIntent{ID: id, Actor: "anonymous@127.0.0.1", Action: c.action},
					command.AuditOutcome{ID: id, Result: fsm.AuditSuccess})
			}
			last := c.request(0).ok(nil)
			for i := 1; i < 20 && last.code == 200; i++ {
				last = c.request(i)
			}
			p := last.problem(429, "overloaded")
			require.Equal(t, "no", p.Committed)
			require.Contains(t, p.Detail, "limits.audit_window")
		}
		require.Contains(t, s.get("/v1/audit?limit=1").body, "evil deed")
	})
}

// stalledClient is a connection whose client never reads.
type stalledClient struct {
	*httptest.ResponseRecorder
	conn net.Conn
}

func (c stalledClient) Write(p []byte) (int, error)        { return c.conn.Write(p) }
func (c stalledClient) SetWriteDeadline(t time.Time) error { return c.conn.SetWriteDeadline(t) }

// stall sends a request and does not read the response. It must be called inside a synctest bubble.
func (s *surface) stall(from, method, path, body string) {
	server, client := net.Pipe()
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	r.RemoteAddr, r.Host = from+":5555", "localhost:7070"
	r.Header.Set("Content-Type", "application/json")
	s.t.Cleanup(func() { _ = client.Close(); synctest.Wait() })
	go s.api.ServeHTTP(stalledClient{httptest.NewRecorder(), server}, r)
	synctest.Wait()
}

// This is slowread.py, from the honest client's own address and from two others.
func TestSlowReadersLockNoReaderOut(t *testing.T) {
	for _, path := range []string{ordersPath, "/v1/dlq", "/v1/audit", "/v1/channels", "/v1/channels/orders/offsets", "/metrics",
		"/v1/jobs", "/v1/events/a", "/v1/channels/orders/ledger", "/v1/channels/orders/sources"} {
		for _, from := range [][]string{{"127.0.0.1"}, {"127.0.0.2", "127.0.0.3"}} {
			synctest.Test(t, func(t *testing.T) {
				s := newSurface(t)
				s.Put(orders())
				s.Send("orders", "a")

				const slowReaders = 34 // more than maxPages
				for i := range slowReaders {
					s.stall(from[i%len(from)], "GET", path, "")
				}

				start := time.Now()
				s.get(path).ok(nil)
				require.GreaterOrEqual(t, time.Since(start), slowTime, "%s: the number of responses in memory is limited", path)
			})
		}
	}
}

func TestASlowReaderStaysWhileItsSlotIsNotNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		s.Send("orders", "a")
		s.stall("127.0.0.1", "GET", ordersPath, "")
		time.Sleep(maxTailWrite - time.Second)
		require.Equal(t, 1, s.api.pages.Held())
	})
}

func TestSlowReadersLockNoProducerOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t, func(c *limits) { c.InFlight = 4 })
		s.Put(orders())
		for i := range 4 {
			s.stall(fmt.Sprint("127.0.0.", 2+i), "POST", ordersPath+"?detail=1", "1")
		}
		time.Sleep(slowTime + time.Second)
		s.call("POST", ordersPath, batch("a"), batchType).ok(nil)
	})
}

func TestProfilesNeedTheAdminRole(t *testing.T) {
	s, tokens, _ := guarded(t)
	for _, path := range []string{"", "goroutine?debug=2", "cmdline", "profile", "trace"} {
		for token, want := range map[string]int{"": 401, tokens["viewer"]: 403, tokens["operator"]: 403, tokens["admin"]: 200} {
			if want == 200 && (path == "profile" || path == "trace") {
				continue // they take seconds
			}
			w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "/debug/pprof/"+path, nil)
			r.Header.Set("Authorization", "Bearer "+token)
			s.api.Profiles().ServeHTTP(w, r)
			require.Equal(t, want, w.Code, path)
		}
	}
}

func TestOnlyViewersLearnWhyANodeIsNotReady(t *testing.T) {
	reason := func(s *surface, header string) string {
		s.rewire(func(d *Deps) { d.Ready = func() error { return errors.New("waiting for n2 at 192.0.2.7:7072") } })
		return s.call("GET", "/readyz", "", header).problem(503, "not-ready").Detail
	}
	s, tokens, _ := guarded(t)
	for _, header := range []string{"Accept: */*", "Authorization: Bearer wrong", "Authorization: Bearer " + tokens["producer"]} {
		require.NotContains(t, reason(s, header), "n2")
	}
	require.Contains(t, reason(s, "Authorization: Bearer "+tokens["viewer"]), "n2")
	require.NotContains(t, reason(newSurface(t), "Host: evil.example"), "n2", "DNS rebinding, on a node without tokens")
}
