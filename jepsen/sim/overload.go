package main

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"
)

// smallReceiver is a destination with a few workers behind a queue. Like most servers, it also handles the requests that
// their sender has abandoned. The mutex of destinations guards it.
type smallReceiver struct {
	handler time.Duration   // the time for one request
	freeAt  []time.Time     // for each worker
	inTime  map[string]bool // the events whose response came before the timeout
	wasted  int             // the other requests
}

// enqueue gives the event to the worker that is free first.
func (s *smallReceiver) enqueue(event string) reaction {
	slices.SortFunc(s.freeAt, time.Time.Compare)
	takes := max(0, time.Until(s.freeAt[0])) + s.handler
	s.freeAt[0] = time.Now().Add(takes)

	if takes < attemptTimeout {
		s.inTime[event] = true
	} else {
		s.wasted++
	}
	return reaction{kept: true, status: http.StatusOK, takes: takes}
}

// overload sends a burst to a small receiver, and requires that it drains without wasting much of the receiver's work.
func overload(a *action) {
	const (
		burst = 300
		// At this speed, the emitter's 16 requests take well over attemptTimeout.
		perEvent = attemptTimeout / 10
	)

	workers := pick(a.dice, 1, 2, 4)
	receiver := &smallReceiver{handler: time.Duration(workers) * perEvent, freeAt: make([]time.Time, workers), inTime: map[string]bool{}}
	d := a.destinations
	d.locked(func() { d.small = receiver })
	defer d.locked(func() { d.small = nil })

	events := make([]string, burst)
	for i := range events {
		events[i] = fmt.Sprintf(`{"specversion":"1.0","id":"%d-%d","source":"/burst","type":%q,"data":{}}`, a.clock.Now(), i, types[0])
	}
	body := []byte("[" + strings.Join(events, ",") + "]")
	accepted := a.until("the burst is accepted", func(ctx context.Context) error {
		path := "/v1/channels/" + progressChannel + "/events"
		return errorOf(a.clientOf(a.hosts[0]).Do(ctx, http.MethodPost, path, nil, "application/cloudevents-batch+json", body))
	})
	if !accepted {
		return
	}
	a.confirm("%d workers take %v each", workers, receiver.handler)

	ctx, cancel := context.WithTimeout(context.Background(), 2*burst*perEvent)
	defer cancel()
	err := poll(ctx, func(context.Context) error {
		var done, wasted int
		d.locked(func() { done, wasted = len(receiver.inTime), receiver.wasted })

		// The limit tolerates timeouts of up to a third of the requests.
		if done < burst || wasted > burst/2 {
			return fmt.Errorf("%d of %d events got a response in time, and %d requests timed out", done, burst, wasted)
		}
		return nil
	})
	if err != nil {
		a.violation(progressEmitter(0), "a small receiver stays overloaded: %v", err)
	}
}
