package clients

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// command is a line to a driver. Zero values mean the library's defaults.
type command struct {
	Op string `json:"op"` // open | enqueue | cancel | cancel-event | close | verify | heap
	// TimeoutMS is the deadline of an event, of close, or in open that of a request. For verify it is the tolerance.
	TimeoutMS int `json:"timeout_ms,omitempty"`
	MaxBytes  int `json:"max_bytes,omitempty"`

	// open
	Addresses  []string `json:"addresses,omitempty"`
	Channel    string   `json:"channel,omitempty"`
	CA         string   `json:"ca,omitempty"`
	Token      string   `json:"token,omitempty"`
	Env        []string `json:"-"` // is added to the environment of the driver
	MaxEvents  int      `json:"max_events,omitempty"`
	RetryForMS int      `json:"retry_for_ms,omitempty"`

	// enqueue
	N           int               `json:"n"`
	ID          string            `json:"id,omitempty"`
	Type        string            `json:"type,omitempty"`
	Key         string            `json:"key,omitempty"`
	Subject     string            `json:"subject,omitempty"`
	Schema      string            `json:"schema,omitempty"`
	ContentType string            `json:"content_type,omitempty"`
	Time        time.Time         `json:"time,omitzero"`
	Extensions  map[string]string `json:"extensions,omitempty"`
	Data        any               `json:"data,omitempty"`
	Pad         int               `json:"pad,omitempty"`         // the data is a string of this length
	Unencodable bool              `json:"unencodable,omitempty"` // the data is a value that JSON does not have
	Cancellable bool              `json:"cancellable,omitempty"` // the next cancel is for this event

	// cancel-event, which also takes ID
	Source         string `json:"source,omitempty"`
	IdempotencyKey string `json:"idempotency_key,omitempty"`

	// Bytes is the binary data of an event, or the body of a webhook.
	Bytes          []byte            `json:"bytes,omitempty"`
	Secrets        []string          `json:"secrets,omitempty"`
	Headers        map[string]string `json:"headers,omitempty"`
	StructuredOnly bool              `json:"structured_only,omitempty"`
}

// report is a line from a driver.
type report struct {
	// Kind is "returned" once for each command, "outcome" once for each event, and "retry" for each retried request.
	Kind  string `json:"kind"`
	Error string `json:"error,omitempty"`

	N         int    `json:"n"`
	Outcome   string `json:"outcome,omitempty"`
	ID        string `json:"id,omitempty"`
	Position  string `json:"position,omitempty"`
	Duplicate bool   `json:"duplicate,omitempty"`
	Poisoned  bool   `json:"poisoned,omitempty"`
	Status    int    `json:"status,omitempty"`

	Statuses map[string]string `json:"statuses,omitempty"` // of cancel-event

	Deliveries []delivery `json:"deliveries,omitempty"`
	Heap       *int       `json:"heap,omitempty"` // live bytes
}

type delivery struct {
	ID               string            `json:"id"`
	Source           string            `json:"source"`
	Type             string            `json:"type"`
	Mark             string            `json:"mark"`
	Attributes       map[string]string `json:"attributes"`
	AttributesSigned bool              `json:"attributesSigned"`
	JSON             any               `json:"json,omitempty"`
	Bytes            []byte            `json:"bytes,omitempty"`
}

// The outcomes.
const (
	committed    = "committed"
	notCommitted = "not committed"
	unknown      = "unknown"
)

// All drivers use these.
const (
	source = "/shop"
	token  = "pQ7/vX2+kL9mZ4rT8wB1nC6yH3jD5fG0sA="
)

// patience is far longer than anything should take, also on a busy machine.
const patience = 2 * time.Minute

// languages has the command of each driver. Node's small heap makes it collect garbage as early as the others.
var languages = map[string][]string{
	"go":         {os.Args[0], goDriverArgument},
	"python":     {"env", "PYTHONPATH=../../client/python", "python3", "-B", "testdata/driver.py"},
	"asyncio":    {"env", "PYTHONPATH=../../client/python", "python3", "-B", "testdata/driver.py", "asyncio"},
	"typescript": {"node", "--expose-gc", "--max-semi-space-size=2", "--max-old-space-size=64", "testdata/driver.js"},
}

// driver is a running driver. One goroutine gives it commands.
type driver struct {
	t        *testing.T
	cmd      *exec.Cmd
	in       *json.Encoder
	events   int
	commands int

	mu       sync.Mutex
	changed  chan struct{}
	returned int
	last     report // of the last command
	retries  int
	reasons  string // of all retries
	outcomes map[int]report
	ended    bool
}

func start(t *testing.T, language string, env ...string) *driver {
	words := languages[language]
	d := &driver{t: t, cmd: exec.Command(words[0], words[1:]...), changed: make(chan struct{}, 1), outcomes: map[int]report{}}
	d.cmd.Stderr = t.Output()
	d.cmd.Env = slices.Concat(os.Environ(), []string{"HTTPS_PROXY=", "https_proxy=", "NO_PROXY=", "no_proxy="}, env)
	in, err := d.cmd.StdinPipe()
	require.NoError(t, err)
	out, err := d.cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, d.cmd.Start(), "run make client-deps")
	d.in = json.NewEncoder(in)
	var reading sync.WaitGroup
	reading.Go(func() {
		for lines := json.NewDecoder(bufio.NewReader(out)); ; {
			var r report
			if err := lines.Decode(&r); err != nil {
				d.note(report{Kind: "ended"})
				return
			}
			d.note(r)
		}
	})
	t.Cleanup(func() {
		_ = d.cmd.Process.Kill()
		reading.Wait()
		_ = d.cmd.Wait()
	})
	return d
}

func (d *driver) note(r report) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch r.Kind {
	case "returned":
		d.returned, d.last = d.returned+1, r
	case "retry":
		d.retries++
		d.reasons += r.Error + "\n"
	case "outcome":
		d.outcomes[r.N] = r
	default:
		d.ended = true
	}
	select {
	case d.changed <- struct{}{}:
	default:
	}
}

// until waits for a condition, which it checks under the lock.
func (d *driver) until(what string, holds func() bool) {
	d.t.Helper()
	for limit := time.After(patience); ; {
		d.mu.Lock()
		ok, ended := holds(), d.ended
		d.mu.Unlock()
		if ok {
			return
		}
		require.False(d.t, ended, "the driver ended before %s", what)
		select {
		case <-d.changed:
		case <-limit:
			require.FailNow(d.t, "waited in vain for "+what)
		}
	}
}

// tell does not wait for the command to return.
func (d *driver) tell(c command) error {
	d.commands++
	return d.in.Encode(c)
}

// do waits until the command has returned.
func (d *driver) do(c command) (r report) {
	d.t.Helper()
	require.NoError(d.t, d.tell(c))
	d.until("the return of "+c.Op, func() bool { r = d.last; return d.returned == d.commands })
	return r
}

// open starts a driver with a producer.
func open(t *testing.T, language string, c command) *driver {
	d := start(t, language, c.Env...)
	c.Op = "open"
	c.Token = token
	if c.Channel == "" {
		c.Channel = "orders"
	}
	require.Empty(t, d.do(c).Error)
	return d
}

// event completes the next enqueue command.
func (d *driver) event(c command) command {
	c.Op, c.N = "enqueue", d.events
	if d.events++; c.Type == "" {
		c.Type = "t"
	}
	return c
}

// enqueue returns the event's number when the call has returned.
func (d *driver) enqueue(c command) int {
	d.t.Helper()
	c = d.event(c)
	d.do(c)
	return c.N
}

// enqueueMany enqueues events like c, with the ids PREFIX0, PREFIX1 and so on.
func (d *driver) enqueueMany(prefix string, count int, c command) (ids []string) {
	d.t.Helper()
	for i := range count {
		c.ID = fmt.Sprint(prefix, i)
		ids = append(ids, c.ID)
		require.NoError(d.t, d.tell(d.event(c)))
	}
	d.until("space for all events", func() bool { return d.returned == d.commands })
	return ids
}

// outcome waits for the outcome of an event.
func (d *driver) outcome(n int) (r report) {
	d.t.Helper()
	d.until(fmt.Sprint("the outcome of event ", n), func() (ok bool) { r, ok = d.outcomes[n]; return ok })
	return r
}

func (d *driver) expect(n int, outcome string) report {
	d.t.Helper()
	r := d.outcome(n)
	require.Equal(d.t, outcome, r.Outcome, "event %d: %s", n, r.Error)
	return r
}

// expectRest expects one outcome for all events from a number on.
func (d *driver) expectRest(from int, outcome string) {
	d.t.Helper()
	for n := from; n < d.events; n++ {
		d.expect(n, outcome)
	}
}

// liveMiB makes the driver collect its garbage, and returns the memory that remains. Only the difference between two
// results has a meaning, because Python starts counting at the first call.
func (d *driver) liveMiB() int {
	d.t.Helper()
	r := d.do(command{Op: "heap"})
	require.NotNil(d.t, r.Heap, r.Error)
	return *r.Heap >> 20
}

func flat(h http.Header) map[string]string {
	out := map[string]string{}
	for name := range h {
		out[name] = h.Get(name)
	}
	return out
}

// inParallel runs a test for each of the languages.
func inParallel(t *testing.T, test func(*testing.T, string), names ...string) {
	for _, language := range names {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			test(t, language)
		})
	}
}

var allLanguages = []string{"go", "python", "typescript"}
