package audit

import (
	"sync"
	"time"

	"golang.org/x/time/rate"
)

// The first rejectionBurst rejections of an actor and action are all recorded. After that, the interval between records
// doubles each time, so even a long flood leaves few records.
const (
	rejectionBurst       = 5
	minRejectionInterval = time.Minute
	maxRejectionInterval = 24 * time.Hour
	maxRejectionKinds    = 4096
)

// rejections decides which rejected actions get a record.
type rejections struct {
	mu    sync.Mutex
	kinds map[rejectionKind]*rejected
	all   *rate.Limiter
}

type rejectionKind struct{ actor, action string }

// rejected tracks the rejections of one actor and action.
type rejected struct {
	records, skipped int // records written; rejections since the last record
	last, next       time.Time
	interval         time.Duration
}

func newRejections() *rejections {
	return &rejections{kinds: map[rejectionKind]*rejected{}, all: rate.NewLimiter(rate.Every(10*time.Second), 100)}
}

// record reports whether a rejection gets a record, and how many were skipped since the previous one.
func (r *rejections) record(actor, action string, now time.Time) (recorded bool, skipped int) {
	r.mu.Lock()
	defer r.mu.Unlock()

	k := r.kindLocked(rejectionKind{actor, action}, now)
	if k == nil {
		return false, 0
	}

	k.last = now
	if now.Before(k.next) || !r.all.AllowN(now, 1) {
		k.skipped++
		return false, 0
	}

	k.records++
	if k.records >= rejectionBurst {
		k.interval = min(max(2*k.interval, minRejectionInterval), maxRejectionInterval)
		k.next = now.Add(k.interval)
	}

	skipped, k.skipped = k.skipped, 0
	return true, skipped
}

// kindLocked returns the state for key, or nil if the map is full. The state is reset after a quiet day.
func (r *rejections) kindLocked(key rejectionKind, now time.Time) *rejected {
	k := r.kinds[key]
	if k != nil && now.Sub(k.last) < maxRejectionInterval {
		return k
	}

	if k == nil && len(r.kinds) >= maxRejectionKinds {
		for other, of := range r.kinds {
			if now.Sub(of.last) >= maxRejectionInterval {
				delete(r.kinds, other)
			}
		}
		if len(r.kinds) >= maxRejectionKinds {
			return nil
		}
	}

	k = &rejected{}
	r.kinds[key] = k
	return k
}
