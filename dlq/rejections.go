package dlq

import (
	"maps"
	"time"
)

// rejection is an append that found no space.
type rejection struct {
	bytes int64
	at    time.Time
}

// rejectionTTL is how long a rejection is remembered. A blocked emitter retries sooner than that, so the writer is then
// assumed to be gone.
const rejectionTTL = time.Minute

// Rejecting reports whether a recent append was rejected for lack of space, and would be rejected again.
func (v *Volume) Rejecting() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.rejecting()
}

func (v *Volume) rejecting() bool {
	maps.DeleteFunc(v.rejected, func(channel string, r rejection) bool {
		return v.cfg.Now().Sub(r.at) > rejectionTTL || v.over(channel, r.bytes) == ""
	})
	return len(v.rejected) > 0
}

func (v *Volume) noteRejection(channel string, bytes int64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.rejected[channel] = rejection{bytes, v.cfg.Now()}
}
