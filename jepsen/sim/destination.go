package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"penstock/internal/loop"
	"penstock/jepsen/client"
	"penstock/jepsen/destination"
	"penstock/jepsen/history"
	"penstock/jepsen/workload"
)

const destinationAddr = "127.0.0.99:80"

// failsInBodyParameter makes a destination respond with 200 and put its real status into the body, as Slack's Web API does.
// The checkers see the real status.
const failsInBodyParameter = "fails-in-body"

var destinationFaults = []kind{
	{name: "outage", targets: withDestination, do: outage(reaction{status: http.StatusServiceUnavailable}, reaction{})},
	{name: "dest-reject", targets: withDestination, do: outage(reaction{status: http.StatusBadRequest})},
	{name: "dest-hang", targets: withDestination, do: outage(reaction{takes: time.Hour})},
	{name: "dest-slow", targets: withDestination, do: outage(reaction{kept: true, status: http.StatusOK, takes: time.Second})},
	{name: "dest-no-response", targets: withDestination, do: outage(reaction{kept: true})},
	{name: "dest-limit", targets: withDestination, do: outage(reaction{status: http.StatusTooManyRequests, retryAfter: time.Second})},
	{name: "gap", targets: withSource, do: gap, harmless: true},
}

func withDestination(p plan) []string {
	return p.emitters(func(_ channel, e emitter) bool { return e.Kind != "file" })
}

// reaction is a destination's response to an event or an attempt.
type reaction struct {
	kept              bool
	status            int // 0 cuts the connection
	takes, retryAfter time.Duration
}

var accepted = reaction{kept: true, status: http.StatusOK}

// destinations are the receivers of all webhooks and sink plugins. They record each attempt when it arrives. The
// network between a node and them fails only at progressAddr, so they see every attempt that a checker judges.
type destinations struct {
	run *run

	mu       sync.Mutex
	attempts []destination.Attempt
	outages  map[string][]*reaction // by emitter; the newest counts
	fixed    bool                   // troubles have ended
	tries    map[string]int         // by emitter and event
	marks    map[string]mark        // by sink
	small    *smallReceiver         // if set, it serves the first emitter of the progress channel

	incident   *incidentDestination
	succession *successionDestination
	rollback   atomic.Pointer[rollbackDestination] // of the latest such step
}

func newDestinations(r *run) *destinations {
	return &destinations{
		run:        r,
		outages:    map[string][]*reaction{},
		tries:      map[string]int{},
		marks:      map[string]mark{},
		incident:   newIncidentDestination(),
		succession: &successionDestination{rounds: map[string][]int{}},
	}
}

func (d *destinations) locked(f func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f()
}

// hasSeen reports whether an emitter has sent an event, which is named by its source and its id.
func (d *destinations) hasSeen(emitter, event string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.tries[emitter+" "+event] > 0
}

// outage makes one destination treat all events in one of these ways.
func outage(ways ...reaction) func(*action) {
	return func(a *action) {
		d, way := a.destinations, pick(a.dice, ways...)
		d.locked(func() { d.outages[a.Target] = append(d.outages[a.Target], &way) })
		a.confirm("%+v", way)

		a.lasting(func() {
			d.locked(func() {
				d.outages[a.Target] = slices.DeleteFunc(d.outages[a.Target], func(r *reaction) bool { return r == &way })
			})
		})
		time.Sleep(attemptTimeout) // for the attempts that it has caught
	}
}

// admit adds an event to an attempt, and decides about it. The payload names the event, because a job may give it a
// new id. The caller holds mu.
func (d *destinations) admit(a *destination.Attempt, e destination.Event) reaction {
	var p workload.Payload
	if json.Unmarshal(e.Data, &p) == nil && p.Process != "" && !strings.HasPrefix(e.ID, p.Process+"-") {
		e.ID = p.ID()
	}

	name := e.Source + " " + e.ID
	a.Events = append(a.Events, name)
	a.Sums = append(a.Sums, client.Sum(e.Data))
	if p.Process != "" && lacking(e.Data) != nil {
		if a.Lacks == nil {
			a.Lacks = map[string][]string{}
		}
		a.Lacks[name] = lacking(e.Data)
	}

	// The check of the timed channel needs these events to fail until the end.
	if strings.HasPrefix(e.ID, "doomed") {
		return reaction{status: http.StatusServiceUnavailable}
	}

	d.tries[a.Emitter+" "+name]++
	if d.small != nil && a.Emitter == progressEmitter(0) {
		return d.small.enqueue(name)
	}
	if outages := d.outages[a.Emitter]; len(outages) > 0 {
		return *outages[len(outages)-1]
	}

	switch try := d.tries[a.Emitter+" "+name]; {
	case d.fixed:
	case p.Trouble == history.Rejected:
		return reaction{status: http.StatusBadRequest}
	case p.Trouble == history.Failing:
		return reaction{status: http.StatusInternalServerError}
	case p.Trouble == history.Unwritable:
		return reaction{status: http.StatusUnprocessableEntity}
	case p.Trouble == history.Hanging:
		return reaction{takes: time.Hour}
	case p.Trouble == history.Limited && try <= 2:
		return reaction{status: http.StatusTooManyRequests, retryAfter: 3 * time.Second}
	case p.Trouble == history.NoResponse && try == 1:
		return reaction{kept: true}
	}
	return accepted
}

// record appends the attempt. The caller holds mu, and then calls respond without it. respond returns false if the
// sender has left before.
func (d *destinations) record(a destination.Attempt, r reaction) (respond func(context.Context) bool) {
	a.At = time.Now().UnixNano()
	a.Kept = r.kept
	a.RetryAfter = r.retryAfter
	a.Until = a.At + int64(attemptTimeout) // in case the run ends first
	d.attempts = append(d.attempts, a)
	i := len(d.attempts) - 1

	return func(ctx context.Context) bool {
		heard := loop.Sleep(ctx, r.takes+rand.N(10*time.Millisecond))
		d.locked(func() {
			d.attempts[i].Until = time.Now().UnixNano()
			if heard {
				d.attempts[i].Status = r.status
			}
		})
		return heard
	}
}

// ServeHTTP handles a webhook. The first event that is not simply accepted determines the response.
func (d *destinations) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	body, err := io.ReadAll(req.Body)
	if err != nil {
		return
	}

	from, _, _ := net.SplitHostPort(req.RemoteAddr)
	a := destination.Attempt{
		Emitter:   strings.TrimPrefix(req.URL.Path, "/d/"),
		From:      d.run.hostAt(from).name,
		Batch:     req.Header.Get("Penstock-Compaction-Id"),
		WebhookID: req.Header.Get("Webhook-Id"),

		HeaderLabel: req.Header.Get(labelName),
		URLLabel:    req.URL.Query().Get(labelName),
	}

	events, err := destination.EventsOf(req.Header, body)
	if err != nil || len(events) == 0 {
		d.run.violation(a.From, "a webhook of %s has no readable event: %v", a.Emitter, err)
		return
	}
	if own := req.Header.Get("Ce-Traceparent"); own != "" && req.Header.Get("Traceparent") != own {
		d.run.violation(a.From, "a webhook of %s lacks the trace context of its event", a.Emitter)
	}

	if a.Emitter == successionName {
		d.succession.serve(w, events)
		return
	}
	if strings.HasPrefix(a.Emitter, rollbackPrefix) {
		d.rollback.Load().receive(a, events)
		return
	}
	if a.Emitter == incidentName {
		d.incident.serve(w, req, events)
		return
	}

	d.mu.Lock()
	worst := accepted
	for _, e := range events {
		if r := d.admit(&a, e); worst == accepted {
			worst = r
		}
	}
	respond := d.record(a, worst)
	d.mu.Unlock()

	if !respond(req.Context()) || worst.status == 0 {
		panic(http.ErrAbortHandler)
	}

	if worst.retryAfter > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(int(worst.retryAfter.Seconds())))
	}
	if req.URL.Query().Has(failsInBodyParameter) {
		if worst.status != http.StatusOK {
			d.run.reach(failedInBody)
		}
		fmt.Fprintf(w, `{"ok": %t, "code": %d}`, worst.status == http.StatusOK, worst.status)
		return
	}
	w.WriteHeader(worst.status)
}
