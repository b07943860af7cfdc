// Package destination is a webhook receiver that runs as a separate process and fails on command. Its log is
// the independent record of deliveries.
//
// It fsyncs each attempt to that log before responding with 200, and also logs rejected attempts. It knows
// nothing about Penstock except the webhook headers.
package destination

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"penstock/jepsen/client"
)

// Mode says how the destination responds from now on.
type Mode string

// The modes, and the failures that they cause.
const (
	Good      Mode = "ok"
	Reject    Mode = "503"        // transient
	Permanent Mode = "400"        // permanent: dead letter at once
	Reset     Mode = "reset"      // connection cut before anything was kept
	Ambiguous Mode = "200-reset"  // kept, then the connection is cut before the response
	Hang      Mode = "hang"       // no response within the time-out, nothing kept
	Slow      Mode = "slow"       // kept, with a response after a second
	Throttle  Mode = "429"        // transient, with Retry-After: 1
	Flaky     Mode = "flaky"      // every third attempt gets a 500
	Lossy     Mode = "flaky-keep" // every third attempt is kept, but the connection is cut
	Picky     Mode = "picky"      // transient for events whose ids begin with "doomed", all others are kept
)

// SenderHeader names the sending node where its address cannot.
const SenderHeader = "Jepsen-Sender"

// Attempt is one line of the destination's log.
type Attempt struct {
	At        int64    `json:"at"` // unix ns, for reading only
	Emitter   string   `json:"emitter"`
	From      string   `json:"from,omitempty"` // host that sent it: the name, or the address when it has none
	Batch     string   `json:"compaction,omitempty"`
	WebhookID string   `json:"webhook_id,omitempty"`
	Events    []string `json:"events"` // source + " " + id, in the order received
	Sums      []string `json:"sums,omitempty"`
	Kept      bool     `json:"kept"` // the destination took it; the response may still have been lost
	Status    int      `json:"status"`
	Body      string   `json:"body,omitempty"` // hash of the body

	// Only the simulator's destinations record the rest.
	Until      int64         `json:"until,omitempty"` // unix ns of the response
	RetryAfter time.Duration `json:"retry_after,omitempty"`
	Job        string        `json:"job,omitempty"` // as a sink is told
	// HeaderLabel and URLLabel name the version of a webhook's settings, if that has a label.
	HeaderLabel string `json:"header_label,omitempty"`
	URLLabel    string `json:"url_label,omitempty"`
	// Lacks has the fields that a transform has left out, sorted, by event.
	Lacks map[string][]string `json:"lacks,omitempty"`
	// Failed has the status of each event that a sink has not kept, although it kept the attempt.
	Failed map[string]int `json:"failed,omitempty"`
}

// KeptEvents returns the events that the destination has taken, in order.
func (a Attempt) KeptEvents() []string {
	switch {
	case !a.Kept:
		return nil
	case len(a.Failed) == 0:
		return a.Events
	}
	return slices.DeleteFunc(slices.Clone(a.Events), func(event string) bool { return a.Failed[event] != 0 })
}

// StatusOf returns the response for one event of the attempt, and 0 if there was none.
func (a Attempt) StatusOf(event string) int { return cmp.Or(a.Failed[event], a.Status) }

// Server receives webhooks at /d/EMITTER. Its mode is set at /control?mode=M.
type Server struct {
	log   *syncLog
	hosts map[string]string // address -> name

	mu    sync.Mutex
	modes map[string]Mode // by emitter; "" is for all others
	count int
	fails map[string]int // by emitter
}

// New opens the log at path, appending.
func New(path string, hosts map[string]string) (*Server, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, fmt.Errorf("destination log: %w", err)
	}
	return &Server{log: newSyncLog(f), hosts: hosts, modes: map[string]Mode{}, fails: map[string]int{}}, nil
}

// ServeHTTP implements http.Handler.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	case r.URL.Path == "/control":
		s.mu.Lock()
		s.modes[r.URL.Query().Get("emitter")] = Mode(r.URL.Query().Get("mode"))
		s.mu.Unlock()
		fmt.Fprintln(w, "ok")
	case r.URL.Path == "/failures": // how many attempts of an emitter did not get 200 so far
		s.mu.Lock()
		fmt.Fprintln(w, s.fails[r.URL.Query().Get("emitter")])
		s.mu.Unlock()
	case r.URL.Path == "/healthz":
		fmt.Fprintln(w, "ok")
	case strings.HasPrefix(r.URL.Path, "/d/"):
		s.receive(w, r, strings.TrimPrefix(r.URL.Path, "/d/"))
	default:
		http.NotFound(w, r)
	}
}

func (s *Server) mode(emitter string) (Mode, int) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.count++
	m, ok := s.modes[emitter]
	if !ok {
		m = s.modes[""]
	}
	return m, s.count
}

// receive handles a webhook request according to the emitter's current mode, and logs the attempt.
func (s *Server) receive(w http.ResponseWriter, r *http.Request, emitter string) {
	body, err := io.ReadAll(io.LimitReader(r.Body, 32<<20))
	if err != nil {
		return // the sender went away; nothing was kept
	}

	a := Attempt{
		At:        time.Now().UnixNano(),
		Emitter:   emitter,
		Batch:     r.Header.Get("Penstock-Compaction-Id"),
		WebhookID: r.Header.Get("Webhook-Id"),
		Body:      client.Sum(body),
	}

	a.From, _, _ = net.SplitHostPort(r.RemoteAddr)
	if name, ok := s.hosts[a.From]; ok {
		a.From = name
	}
	a.From = cmp.Or(r.Header.Get(SenderHeader), a.From)

	events, err := EventsOf(r.Header, body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	for _, e := range events {
		a.Events = append(a.Events, e.Source+" "+e.ID)
		a.Sums = append(a.Sums, client.Sum(e.Data))
	}

	mode, n := s.mode(emitter)
	if mode == Picky {
		mode = Good
		if slices.ContainsFunc(a.Events, func(e string) bool { return strings.Contains(e, " doomed") }) {
			mode = Reject
		}
	}

	kept, status, cut := act(r.Context(), w, mode, n)
	if status != http.StatusOK {
		s.mu.Lock()
		s.fails[emitter]++
		s.mu.Unlock()
	}

	a.Kept, a.Status = kept, status
	if err := s.log.append(a); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}

	if cut {
		panic(http.ErrAbortHandler)
	}
	w.WriteHeader(status)
}

// act decides the outcome of attempt number n, and may block. cut means that the connection must be closed without a
// response.
func act(ctx context.Context, w http.ResponseWriter, mode Mode, n int) (kept bool, status int, cut bool) {
	switch mode {
	case Reject:
		return false, http.StatusServiceUnavailable, false
	case Permanent:
		return false, http.StatusBadRequest, false
	case Throttle:
		w.Header().Set("Retry-After", "1")
		return false, http.StatusTooManyRequests, false
	case Reset:
		return false, 0, true
	case Ambiguous:
		return true, 0, true
	case Hang:
		select {
		case <-ctx.Done():
		case <-time.After(30 * time.Second):
		}
		return false, 0, true
	case Slow:
		time.Sleep(time.Second)
	case Flaky:
		if n%3 == 0 {
			return false, http.StatusInternalServerError, false
		}
	case Lossy:
		if n%3 == 0 {
			return true, 0, true
		}
	}
	return true, http.StatusOK, false
}

// Event is one event of a request.
type Event struct {
	ID     string          `json:"id"`
	Source string          `json:"source"`
	Data   json.RawMessage `json:"data"`
}

// EventsOf reads a webhook: one event in binary or structured mode, or a batch.
func EventsOf(h http.Header, body []byte) (list []Event, err error) {
	switch contentType := h.Get("Content-Type"); {
	case strings.HasPrefix(contentType, "application/cloudevents-batch"):
		err = json.Unmarshal(body, &list)
	case strings.HasPrefix(contentType, "application/cloudevents"):
		list = make([]Event, 1)
		err = json.Unmarshal(body, &list[0])
	default:
		list = []Event{{ID: h.Get("Ce-Id"), Source: h.Get("Ce-Source"), Data: body}}
	}
	return list, err
}

// Serve listens until ctx ends.
// hosts names the addresses attempts come from.
func Serve(ctx context.Context, addr, logPath string, hosts map[string]string) error {
	s, err := New(logPath, hosts)
	if err != nil {
		return err
	}

	listener, err := net.Listen("tcp", addr)
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}

	server := &http.Server{Handler: s, ReadHeaderTimeout: 10 * time.Second}
	go func() {
		<-ctx.Done()
		server.Close()
	}()

	err = server.Serve(listener)
	if errors.Is(err, http.ErrServerClosed) {
		err = nil
	}
	return errors.Join(err, s.Close())
}

// Close ends the log.
func (s *Server) Close() error { return s.log.close() }
