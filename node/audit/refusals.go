package audit

import (
	"sync"
	"time"

	"golang.org/x/time/rate"
)

// How many refusals of one actor and action leave a record at once, and how far apart those that follow are: twice as far each time while it goes
// on, so that no flood, however long, pushes out of the trail what was done.
const (
	refusalsAtOnce   = 5
	refusalsApart    = time.Minute
	refusalsApartMax = 24 * time.Hour
	maxRefusalKinds  = 4096
)

// refusals says which refused acts leave a record.
type refusals struct {
	mu    sync.Mutex
	kinds map[refusalKind]*refused
	all   *rate.Limiter
}

type refusalKind struct{ actor, action string }

// refused is what was refused of one kind.
type refused struct {
	records, without int // left; refused since the last of them
	last, next       time.Time
	apart            time.Duration
}

func newRefusals() *refusals {
	return &refusals{kinds: map[refusalKind]*refused{}, all: rate.NewLimiter(rate.Every(10*time.Second), 100)}
}

// record tells whether a refusal leaves a record, and how many of its kind left none since the last that did.
func (r *refusals) record(actor, action string, now time.Time) (leaves bool, without int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	k := r.kindLocked(refusalKind{actor, action}, now)
	if k == nil {
		return false, 0
	}
	k.last = now
	if now.Before(k.next) || !r.all.AllowN(now, 1) {
		k.without++
		return false, 0
	}
	if k.records++; k.records >= refusalsAtOnce {
		k.apart = min(max(2*k.apart, refusalsApart), refusalsApartMax)
		k.next = now.Add(k.apart)
	}
	without, k.without = k.without, 0
	return true, without
}

// kindLocked is nil when there are too many. One that was quiet for a day begins anew.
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
