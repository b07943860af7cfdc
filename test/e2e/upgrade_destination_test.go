package e2e

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
)

// upgradeDestination receives the webhooks of the upgrade tests. Each emitter has a hook of its own, named CHANNEL/EMITTER.
// A hook that is failing rejects the events with "fail" in their data, and accepts the others.
type upgradeDestination struct {
	url string

	mu       sync.Mutex
	failing  map[string]int // the status of a rejection, by hook
	requests map[string][]hookRequest
}

type hookRequest struct {
	webhookID string
	events    []eventData
	accepted  bool
}

// eventData has the fields that the tests put into the data of an event.
type eventData struct {
	N           int
	Writer      string
	Fail        bool
	Transformed bool
}

// rejectionText begins the response to a rejected event.
const rejectionText = "no account for event"

func startUpgradeDestination(t *testing.T) *upgradeDestination {
	d := &upgradeDestination{failing: map[string]int{}, requests: map[string][]hookRequest{}}
	server := httptest.NewServer(d)
	t.Cleanup(server.Close)
	d.url = server.URL
	return d
}

func (d *upgradeDestination) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	events, err := readEventData(r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError) // The node was killed while it was sending.
		return
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	hook := strings.TrimPrefix(r.URL.Path, "/")
	status, isFailing := d.failing[hook]
	rejected := isFailing && events[0].Fail
	d.requests[hook] = append(d.requests[hook], hookRequest{webhookID: r.Header.Get("webhook-id"), events: events, accepted: !rejected})
	if rejected {
		http.Error(w, fmt.Sprint(rejectionText, " ", events[0].N), status)
	}
}

// readEventData reads a single event in binary mode, or a batch.
func readEventData(r *http.Request) ([]eventData, error) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}

	if !strings.HasPrefix(r.Header.Get("Content-Type"), batchType) {
		var data eventData
		err := json.Unmarshal(body, &data)
		return []eventData{data}, err
	}

	var batch []struct{ Data eventData }
	err = json.Unmarshal(body, &batch)
	var all []eventData
	for _, e := range batch {
		all = append(all, e.Data)
	}
	return all, err
}

func (d *upgradeDestination) failWith(hook string, status int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failing[hook] = status
}

func (d *upgradeDestination) repair(hook string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.failing, hook)
}

// forget drops the requests that a hook has received so far.
func (d *upgradeDestination) forget(hook string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.requests, hook)
}

func (d *upgradeDestination) received(hook string) []hookRequest {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.requests[hook])
}

// accepted returns the events that a hook has accepted, in their order and with any repetitions.
func (d *upgradeDestination) accepted(hook string) (all []eventData) {
	for _, r := range d.received(hook) {
		if r.accepted {
			all = append(all, r.events...)
		}
	}
	return all
}

// numbers returns the number of each event that a hook has accepted, in the order of their first arrivals.
func (d *upgradeDestination) numbers(hook string) (all []int) {
	for _, e := range d.accepted(hook) {
		if !slices.Contains(all, e.N) {
			all = append(all, e.N)
		}
	}
	return all
}
