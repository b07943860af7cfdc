package audit

import (
	"sync"
	"time"

	"golang.org/x/time/rate"
)

// The first refusalsAtOnce refusals of an actor and action are all recorded. After that the interval between
// records doubles each time, so even a long flood recorded few records.
const (
	refusalsAtOnce   = 5
	refusalsApart    = time.Minute
	refusalsApartMax = 24 * time.Hour
	maxRefusalKinds  = 4096
)

// refusals decides which refused acts get a record.
type refusals struct {
	mu    sync.Mutex
	kinds map[refusalKind]*refused
	all   *rate.Limiter
}

type refusalKind struct{ actor, action string }

// refused tracks the refusals of one actor and action.
type refused struct {
	records, skipped int // records written; refusals since the last record
	last, next       time.Time
	apart            time.Duration
}

func newRefusals() *refusals {
	return &refusals{kinds: map[refusalKind]*refused{}, all: rate.NewLimiter(rate.Every(10*time.Second), 100)}
}

// record reports whether a refusal gets a record, and how many were skipped since the previous one.
func (r *refusals) record(actor, action string, now time.Time) (recorded bool, skipped int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	k := r.kindLocked(refusalKind{actor, action}, now)
	if k == nil {
		return false, 0
	}
	k.last = now
	if now.Before(k.next) || !r.all.AllowN(now, 1) {
		k.skipped++
		return false, 0
	}
	if k.records++; k.records >= refusalsAtOnce {
		k.apart = min(max(2*k.apart, refusalsApart), refusalsApartMax)
		k.next = now.Add(k.apart)
	}
	skipped, k.skipped = k.skipped, 0
	return true, skipped
}

// kindLocked returns the state for key, or nil if the map is full. The state is reset after a quiet day.
func (r *refusals) kindLocked(key refusalKind, now time.Time) *refused {
	k := r.kinds[key]
	if k != nil && now.Sub(k.last) < refusalsApartMax {
		return k
	}
	if k == nil && len(r.kinds) >= maxRefusalKinds {
		for other, of := range r.kinds {
			if now.Sub(of.last) >= refusalsApartMax {
				delete(r.kinds, other)
			}
		}
		if len(r.kinds) >= maxRefusalKinds {
			return nil
		}
	}
	k = &refused{}
	r.kinds[key] = k
	return k
}
