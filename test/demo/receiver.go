package main

import (
	"fmt"
	"net"
	"net/http"
	"sync"
	"sync/atomic"

	"penstock/internal/testkit/launch"
)

// receiver is the webhook. It rejects refunds until takesRefunds is set, and counts the events that it accepts.
type receiver struct {
	address      string
	server       *http.Server // of the latest start
	takesRefunds atomic.Bool

	mu       sync.Mutex
	accepted map[string]int // by event id
}

func startReceiver() (*receiver, error) {
	addresses, err := launch.FreeAddrs(1)
	if err != nil {
		return nil, err
	}

	r := &receiver{address: addresses[0], accepted: map[string]int{}}
	return r, r.start()
}

func (r *receiver) start() error {
	listener, err := net.Listen("tcp", r.address)
	if err != nil {
		return fmt.Errorf("start the receiver: %w", err)
	}

	r.server = &http.Server{Handler: r}
	go r.server.Serve(listener) // It returns once stop is called.
	return nil
}

// stop closes the port and all connections, as a crash would.
func (r *receiver) stop() { r.server.Close() }

func (r *receiver) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	id := req.Header.Get("ce-id")
	if req.Header.Get("ce-type") == refundType && !r.takesRefunds.Load() {
		http.Error(w, id+": refunds are not supported", http.StatusUnprocessableEntity)
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.accepted[id]++
	w.WriteHeader(http.StatusNoContent)
}

// has returns an error unless the receiver has accepted all of these events.
func (r *receiver) has(ids []string) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, id := range ids {
		if r.accepted[id] == 0 {
			return fmt.Errorf("%s was acknowledged, but has not arrived", id)
		}
	}
	return nil
}

// totals returns how many different events the receiver has accepted, and how many times it accepted one again.
func (r *receiver) totals() (events, duplicates int) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, times := range r.accepted {
		duplicates += times - 1
	}
	return len(r.accepted), duplicates
}
