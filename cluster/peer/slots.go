package peer

import (
	"sync"

	"penstock/internal/limit/fairshare"
)

// Slots bounds the requests in progress, by their number or their bytes. It rejects a request instead of waiting.
//
// Requests for clients and the nodes' own requests each have the whole limit, so no client can keep a node from
// committing its outcomes. Within each, callers and channels have quotas (package fairshare). It is safe for concurrent use.
type Slots struct {
	limit int64

	mu             sync.Mutex
	clients, nodes usage
}

type usage struct {
	used int64
	held map[string]int64 // by owner, while it has a request in progress
}

// NewSlots returns slots for a total amount of limit.
func NewSlots(limit int64) *Slots {
	return &Slots{limit: limit, clients: usage{held: map[string]int64{}}, nodes: usage{held: map[string]int64{}}}
}

// Enter takes an amount for a request, and counts it for each of owners. Without owners, the request is the node's
// own. If Enter reports true, the caller must call leave once.
func (s *Slots) Enter(amount int64, node string, owners []string) (leave func(), ok bool) {
	pool := &s.clients
	if len(owners) == 0 {
		pool = &s.nodes
		owners = []string{node}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for _, owner := range owners {
		if !(fairshare.Use{Limit: s.limit, Used: pool.used, Own: pool.held[owner]}).Fits(amount) {
			return nil, false
		}
	}

	pool.add(owners, amount)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		pool.add(owners, -amount)
	}, true
}

func (u *usage) add(owners []string, amount int64) {
	u.used += amount
	for _, owner := range owners {
		u.held[owner] += amount
		if u.held[owner] == 0 {
			delete(u.held, owner)
		}
	}
}

// Used returns the amount of all requests in progress.
func (s *Slots) Used() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.clients.used + s.nodes.used
}
