// Package destination is a scriptable webhook receiver for tests. test/destination runs it as a process.
//
// POST /hook/NAME follows the steps of script NAME and then repeats the last one. Without a script it
// responds with 200. PUT /control/NAME sets a script. GET /control/NAME returns the ids and times of all
// requests received, with or without a response. Signatures are not checked.
package destination

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"
)

// Step is one behaviour. The zero value returns 200.
type Step struct {
	// Times is the number of requests that this step handles; 0 means one.
	Times int `json:"times,omitempty"`
	// Status of the response; 0 is 200.
	Status int `json:"status,omitempty"`
	// RetryAfter is the literal header value. "date:5s" and "date:-5s" become a date relative to now.
	RetryAfter string `json:"retry_after,omitempty"`
	// Location is the target of a redirect.
	Location string `json:"location,omitempty"`
	// Body of the response.
	Body string `json:"body,omitempty"`
	// Delay before the response.
	Delay Duration `json:"delay,omitempty"`
	// Fault is one of: hang (no response), drip (one byte per DripEvery), reset (RST before the response),
	// reset_after (RST after the headers), close (disconnect without a response).
	Fault     string   `json:"fault,omitempty"`
	DripEvery Duration `json:"drip_every,omitempty"` // default 1s
}

// The faults.
const (
	Hang       = "hang"
	Drip       = "drip"
	Reset      = "reset"
	ResetAfter = "reset_after"
	Close      = "close"
)

// Duration is a time.Duration that is written as a string such as "1s" in JSON.
type Duration time.Duration

// MarshalText implements encoding.TextMarshaler.
func (d Duration) MarshalText() ([]byte, error) { return []byte(time.Duration(d).String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (d *Duration) UnmarshalText(b []byte) error {
	v, err := time.ParseDuration(string(b))
	*d = Duration(v)
	return err
}

// Received is one request.
type Received struct {
	At        time.Time `json:"at"`
	ID        string    `json:"id"` // ce-id
	Source    string    `json:"source"`
	WebhookID string    `json:"webhook_id"`
	BatchID   string    `json:"compaction_id"`
	Position  string    `json:"position"`
	Bytes     int       `json:"bytes"`
}

// Server is the receiver. The zero value is ready.
type Server struct {
	mu    sync.Mutex
	hooks map[string]*hook
	stop  chan struct{}
}

type hook struct {
	steps    []Step
	received []Received
}

func (s *Server) hook(name string) *hook {
	if s.hooks == nil {
		s.hooks = map[string]*hook{}
		s.stop = make(chan struct{})
	}
	h := s.hooks[name]
	if h == nil {
		h = &hook{}
		s.hooks[name] = h
	}
	return h
}

// Script sets the steps of a hook and forgets what it received.
func (s *Server) Script(name string, steps ...Step) {
	s.mu.Lock()
	defer s.mu.Unlock()
	*s.hook(name) = hook{steps: steps}
}

// Received returns the requests of a hook, in the order in which they came.
func (s *Server) Received(name string) []Received {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]Received(nil), s.hook(name).received...)
}

// Stop ends all hanging and dripping responses.
func (s *Server) Stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hook("") // creates s.stop if necessary
	select {
	case <-s.stop:
	default:
		close(s.stop)
	}
}

// next records a request and returns the step for it.
func (s *Server) next(name string, r Received) (Step, <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()

	h := s.hook(name)
	h.received = append(h.received, r)
	if len(h.steps) == 0 {
		return Step{}, s.stop
	}

	n := len(h.received)
	for _, step := range h.steps {
		if n -= max(step.Times, 1); n <= 0 {
			return step, s.stop
		}
	}
	return h.steps[len(h.steps)-1], s.stop
}

// ServeHTTP implements http.Handler.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch name, ok := strings.CutPrefix(r.URL.Path, "/hook/"); {
	case ok && r.Method == http.MethodPost:
		s.serveHook(w, r, name)
	case strings.HasPrefix(r.URL.Path, "/control/"):
		s.serveControl(w, r, strings.TrimPrefix(r.URL.Path, "/control/"))
	default:
		http.NotFound(w, r)
	}
}

func (s *Server) serveControl(w http.ResponseWriter, r *http.Request, name string) {
	switch r.Method {
	case http.MethodPut:
		var steps []Step
		if err := json.NewDecoder(io.LimitReader(r.Body, 1<<20)).Decode(&steps); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		s.Script(name, steps...)
		w.WriteHeader(http.StatusNoContent)
	case http.MethodGet:
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(s.Received(name))
	default:
		http.Error(w, "use PUT to set the steps, or GET to list the received requests", http.StatusMethodNotAllowed)
	}
}

func (s *Server) serveHook(w http.ResponseWriter, r *http.Request, name string) {
	n, _ := io.Copy(io.Discard, r.Body)
	step, stop := s.next(name, Received{
		At:        time.Now(),
		ID:        r.Header.Get("ce-id"),
		Source:    r.Header.Get("ce-source"),
		WebhookID: r.Header.Get("webhook-id"),
		BatchID:   r.Header.Get("Penstock-Compaction-Id"),
		Position:  r.Header.Get("Penstock-Position"),
		Bytes:     int(n),
	})

	wait(r.Context(), stop, time.Duration(step.Delay))
	switch step.Fault {
	case Hang:
		wait(r.Context(), stop, time.Hour)
		return
	case Drip, Reset, ResetAfter, Close:
		step.onConnection(w, r, stop)
		return
	}

	if after := step.retryAfter(time.Now()); after != "" {
		w.Header().Set("Retry-After", after)
	}
	if step.Location != "" {
		w.Header().Set("Location", step.Location)
	}
	if step.Status != 0 {
		w.WriteHeader(step.Status)
	}
	_, _ = io.WriteString(w, step.Body)
}

func (s Step) retryAfter(now time.Time) string {
	text, ok := strings.CutPrefix(s.RetryAfter, "date:")
	if !ok {
		return s.RetryAfter
	}
	d, err := time.ParseDuration(text)
	if err != nil {
		return text
	}
	return now.Add(d).UTC().Format(http.TimeFormat)
}

// onConnection hijacks the connection and applies the step's fault.
func (s Step) onConnection(w http.ResponseWriter, r *http.Request, stop <-chan struct{}) {
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	defer func() { _ = conn.Close() }()

	const response = "HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n"
	switch s.Fault {
	case Drip:
		interval := time.Duration(s.DripEvery)
		if interval == 0 {
			interval = time.Second
		}
		for i := range len(response) {
			if _, err := io.WriteString(conn, response[i:i+1]); err != nil {
				return
			}
			if !wait(r.Context(), stop, interval) {
				return
			}
		}
	case ResetAfter:
		_, _ = io.WriteString(conn, response+"begun")
		time.Sleep(5 * time.Millisecond) // so that the response is read before the reset
		reset(conn)
	case Reset:
		reset(conn)
	}
}

// reset makes closing the connection send an RST.
func reset(conn net.Conn) {
	if tcp, ok := conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}
}

// wait sleeps for d. It returns false if it was interrupted.
func wait(ctx context.Context, stop <-chan struct{}, d time.Duration) bool {
	if d <= 0 {
		return true
	}

	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
	case <-stop:
	}
	return false
}

// Listen serves in the background until ctx ends. It returns the bound address and a channel for the result.
func (s *Server) Listen(ctx context.Context, address string) (string, <-chan error, error) {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return "", nil, err
	}

	server := &http.Server{Handler: s, ReadHeaderTimeout: 10 * time.Second}
	done := make(chan error, 1)
	go func() {
		<-ctx.Done()
		s.Stop()
		_ = server.Close()
	}()
	go func() {
		if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			done <- err
			return
		}
		done <- nil
	}()
	return l.Addr().String(), done, nil
}
