package main

import (
	"fmt"
	"maps"
	"net/http"
	"strconv"
	"sync"
	"time"

	"penstock/internal/loop"
	"penstock/jepsen/destination"
)

// The error codes of the incident's destination. Each is one cause, although the responses also differ in an order's number.
const (
	codeFixable = "E1001" // the operator replays these events once the destination is mended
	codeLasting = "E2002" // these are never accepted
	codeLater   = "E3003" // replaces codeLasting once the destination is mended
)

// incidentDestination rejects every event at first. An event's id is its number, and the first event of a batch decides the
// response.
type incidentDestination struct {
	mu       sync.Mutex
	mended   bool
	stubborn int           // this event gets a 500 although the destination is mended; -1 for none
	takes    time.Duration // to accept a batch

	codes    map[int]string // with which each event was last rejected
	kept     map[int]int    // how often each event was accepted
	retried  map[int]bool   // the events that have had an attempt since the destination was mended
	running  int
	lastBusy time.Time
}

func newIncidentDestination() *incidentDestination {
	return &incidentDestination{stubborn: -1, codes: map[int]string{}, kept: map[int]int{}, retried: map[int]bool{}}
}

func (d *incidentDestination) locked(f func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f()
}

func (d *incidentDestination) serve(w http.ResponseWriter, req *http.Request, events []destination.Event) {
	numbers := make([]int, len(events))
	for i, e := range events {
		numbers[i] = made(strconv.Atoi(e.ID))
	}

	status, code, takes := d.admit(numbers)
	defer d.locked(func() {
		d.running--
		d.lastBusy = time.Now()
	})
	if !loop.Sleep(req.Context(), takes) {
		panic(http.ErrAbortHandler)
	}

	w.WriteHeader(status)
	fmt.Fprintf(w, `{"code": %q, "order": "A%d"}`, code, 7000+numbers[0])
}

// admit keeps the events that it accepts, even if their sender then leaves before the response.
func (d *incidentDestination) admit(numbers []int) (status int, code string, takes time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.running++

	status, code = http.StatusBadRequest, codeFixable
	if numbers[0]%5 == 3 {
		code = codeLasting
	}
	switch {
	case !d.mended:
	case code == codeLasting:
		status, code = http.StatusPaymentRequired, codeLater
	case numbers[0] == d.stubborn:
		status = http.StatusInternalServerError
	default:
		status, takes = http.StatusOK, d.takes
	}

	for _, n := range numbers {
		d.retried[n] = d.mended
		if status == http.StatusOK {
			d.kept[n]++
		} else {
			d.codes[n] = code
		}
	}
	return status, code, takes
}

// rejectedWith returns the events whose last rejection had this code.
func (d *incidentDestination) rejectedWith(code string) (events []int) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for n := range incidentEvents {
		if d.codes[n] == code {
			events = append(events, n)
		}
	}
	return events
}

func (d *incidentDestination) arrivals() map[int]int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.kept)
}

// idleFor returns how long no request has been running.
func (d *incidentDestination) idleFor() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.running > 0 {
		return 0
	}
	return time.Since(d.lastBusy)
}
