package clients

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

// saboteur is a proxy in front of each node. It breaks one request in five.
type saboteur struct {
	addresses []string
	servers   []*httptest.Server
	transport http.Transport
	requests  atomic.Int64
	faults    atomic.Int64
	late      sync.WaitGroup
	// during, if set, is called once while the next request is under way.
	during atomic.Pointer[func()]
}

func newSaboteur(t *testing.T, nodes []string) *saboteur {
	s := &saboteur{}
	t.Cleanup(s.close)
	for _, node := range nodes {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { s.serve(w, r, node) }))
		s.servers, s.addresses = append(s.servers, server), append(s.addresses, server.URL)
	}
	return s
}

// close returns when no request can reach a node any more.
func (s *saboteur) close() {
	for _, server := range s.servers {
		server.Close()
	}
	s.late.Wait()
	s.transport.CloseIdleConnections()
}

const (
	cutRequest = iota
	holdRequest
	dropResponse
	cutResponse
	badGateway
	kindsOfFault
)

func (s *saboteur) serve(w http.ResponseWriter, r *http.Request, node string) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}
	if f := s.during.Swap(nil); f != nil {
		s.late.Go(func() { time.Sleep(rand.N(3 * time.Millisecond)); (*f)() })
	}
	s.requests.Add(1)
	fault := rand.N(5 * kindsOfFault)
	if fault < kindsOfFault {
		s.faults.Add(1)
	}
	switch fault {
	case cutRequest:
		if conn, err := net.Dial("tcp", node); err == nil {
			fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: %s\r\nContent-Type: %s\r\nContent-Length: %d\r\n\r\n%s",
				r.RequestURI, node, r.Header.Get("Content-Type"), len(body), cutShort(body))
			_ = conn.Close()
		}
		panic(http.ErrAbortHandler)
	case holdRequest: // it arrives before or after its retry
		s.late.Go(func() { time.Sleep(rand.N(20 * time.Millisecond)); s.forward(r, body, node) })
		panic(http.ErrAbortHandler)
	}
	resp, response := s.forward(r, body, node)
	switch {
	case resp == nil || fault == dropResponse:
		panic(http.ErrAbortHandler)
	case fault == badGateway:
		http.Error(w, "bad gateway", http.StatusBadGateway)
		return
	}
	maps.Copy(w.Header(), resp.Header)
	w.Header().Set("Content-Length", strconv.Itoa(len(response)))
	w.WriteHeader(resp.StatusCode)
	if fault == cutResponse {
		response = cutShort(response)
	}
	_, _ = w.Write(response)
}

// forward returns nil if the node gives no whole response.
func (s *saboteur) forward(r *http.Request, body []byte, node string) (*http.Response, []byte) {
	out, err := http.NewRequest(r.Method, "http://"+node+r.RequestURI, bytes.NewReader(body))
	if err != nil {
		panic(err)
	}
	out.Header = r.Header.Clone()
	resp, err := s.transport.RoundTrip(out)
	if err != nil {
		return nil, nil
	}
	defer resp.Body.Close()
	response, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, nil
	}
	return resp, response
}

const keys = 100

// writer is one producer of the test. The id of each event is its number.
type writer struct {
	*driver
	channel    string
	hasty      bool // two events in three have a short deadline
	liveBefore int  // MiB, after the first round
}

func (w *writer) write(events int) {
	for range events {
		c := command{ID: strconv.Itoa(w.events), Key: strconv.Itoa(w.events % keys), Data: w.events}
		if w.hasty && w.events%3 > 0 {
			c.TimeoutMS = 1 + rand.N(1<<rand.N(10))
		}
		if err := w.tell(w.event(c)); err != nil {
			w.t.Errorf("%s: %v", w.channel, err)
			return
		}
	}
}

// Each language has a producer without deadlines and one with short ones. All six send through the same faults.
func TestOutcomesAreTrueWhileRequestsAreCutAndLeadersDie(t *testing.T) {
	systems.Only(t)
	events, kills := 6000, 3
	if os.Getenv("PENSTOCK_FULL") == "1" {
		events, kills = 100_000, 10
	}

	c := startCluster(t, "")
	proxy := newSaboteur(t, c.Addresses())

	var writers []*writer
	for _, language := range allLanguages {
		for _, channel := range []string{language, language + "-hasty"} {
			c.put(channel, "")
			d := open(t, language, command{Addresses: proxy.addresses, Channel: channel, MaxEvents: events / kills / 5})
			writers = append(writers, &writer{driver: d, channel: channel, hasty: channel != language})
		}
	}

	for round := range kills {
		leader := c.leader()
		kill := sync.OnceFunc(leader.Kill)

		var writing sync.WaitGroup
		for i, w := range writers {
			writing.Go(func() {
				if w.write(events / kills / 2); i == 2*(round%len(allLanguages)) { // it has no deadlines, so a request will come
					proxy.during.Store(&kill)
				}
				w.write(events / kills / 2)
			})
		}
		writing.Wait()

		for _, w := range writers {
			w.until("all outcomes", func() bool { return len(w.outcomes) == w.events })
			if round == 0 {
				w.liveBefore = w.liveMiB()
			}
		}

		<-leader.Process().Done()
		leader.Start()
	}

	for _, w := range writers {
		require.Empty(t, w.do(command{Op: "close"}).Error)
	}
	proxy.close()
	c.leader()

	t.Logf("%d kills of the leader; %d of %d requests broken", kills, proxy.faults.Load(), proxy.requests.Load())
	for _, w := range writers {
		w.check(c)
	}
}

// check compares the outcomes with the log.
func (w *writer) check(c *cluster) {
	positions, last := map[int]string{}, map[int]int{}
	for _, e := range c.read(w.channel) {
		n, err := strconv.Atoi(e.ID)
		require.NoError(w.t, err)
		require.Empty(w.t, positions[n], "%s: event %d is stored twice", w.channel, n)
		positions[n] = e.Position.String()
		if w.outcomes[n].Outcome == committed {
			require.GreaterOrEqual(w.t, n, last[n%keys], "%s: the order of key %d", w.channel, n%keys)
			last[n%keys] = n
		}
	}
	counts := map[string]int{}
	for n := range w.events {
		r := w.outcomes[n]
		counts[r.Outcome]++
		switch {
		case !w.hasty || n%3 == 0 || r.Outcome == committed:
			require.Equal(w.t, committed, r.Outcome, "%s: event %d: %s", w.channel, n, r.Error)
			require.Equal(w.t, positions[n], r.Position, "%s: event %d", w.channel, n)
		case r.Outcome != unknown:
			require.Equal(w.t, notCommitted, r.Outcome)
			require.Empty(w.t, positions[n], "%s: event %d is stored, but: %s", w.channel, n, r.Error)
		}
	}
	require.Equal(w.t, w.hasty, counts[committed] < w.events, "%s: some deadlines pass", w.channel)
	live := w.liveMiB()
	w.t.Logf("%s: %v, %d stored; live memory %d MiB after the first round, %d MiB at the end", w.channel, counts, len(positions), w.liveBefore, live)
	require.Less(w.t, live, w.liveBefore+16, w.channel)
}

// cutShort returns a random prefix that lacks at least the last byte, if there is one.
func cutShort(body []byte) []byte {
	if len(body) == 0 {
		return body
	}
	return body[:rand.N(len(body))]
}
