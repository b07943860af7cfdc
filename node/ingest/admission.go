package ingest

import "sync"

// Admission limits the number of running ingest requests and the size of their bodies. It rejects instead of
// waiting, so overload costs the client a retry and the node nothing (P8). It is safe for concurrent use.
type Admission struct {
	mu struct {
		sync.Mutex
		maxRequests, requests int
		maxBytes, bytes       int64
		usages                map[string]usage // by caller, while it has a running request
	}
}

// usage is the part of both limits that one caller uses.
type usage struct {
	requests int
	bytes    int64
}

// A caller may use up to quotaRatio times as much as it leaves free, so that its stalled uploads cannot lock
// other producers out. A caller alone gets 7/8 of each limit. By default the rest holds a body of the largest size.
const quotaRatio = 7

// Several callers together could still take everything. So 1/reserveRatio of each limit is kept for callers with a
// single request of at most smallBody bytes.
const (
	reserveRatio = 32
	smallBody    = 64 << 10
)

func newAdmission() *Admission {
	a := &Admission{}
	a.mu.usages = map[string]usage{}
	return a
}

// resize changes the limits for new requests.
func (a *Admission) resize(requests int, bytes int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.maxRequests, a.mu.maxBytes = requests, bytes
}

// Enter admits a request of the named caller. If it reports true, the request must call Leave.
func (a *Admission) Enter(caller string) (Reservation, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()

	own := a.mu.usages[caller]
	free := a.mu.maxRequests - a.mu.requests - 1
	overQuota := own.requests+1 > quotaRatio*free || free < a.mu.maxRequests/reserveRatio
	if free < 0 || (own.requests > 0 && overQuota) {
		return Reservation{}, false
	}

	own.requests++
	a.mu.requests++
	a.mu.usages[caller] = own
	return Reservation{of: a, caller: caller}, true
}

// EnterEvicting is Enter, but calls evict while there is no capacity. It gives up when evict reports false.
func (a *Admission) EnterEvicting(caller string, evict func() bool) (Reservation, bool) {
	for {
		if reservation, ok := a.Enter(caller); ok || !evict() {
			return reservation, ok
		}
	}
}

// Load returns the running requests and their reserved bytes.
func (a *Admission) Load() (requests int, bytes int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.requests, a.mu.bytes
}

// Crowded reports whether more than half of either limit is in use.
func (a *Admission) Crowded() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.requests > a.mu.maxRequests/2 || a.mu.bytes > a.mu.maxBytes/2
}
