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

// rejectionLasts is longer than a blocked emitter waits between two appends. After it, the writer is taken to be gone.
const rejectionLasts = time.Minute

// Rejecting reports whether a recent append was rejected for lack of space, and would be rejected again.
func (v *Volume) Rejecting() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.rejecting()
}

func (v *Volume) rejecting() bool {
	maps.DeleteFunc(v.rejected, func(channel string, r rejection) bool {
		return v.cfg.Now().Sub(r.at) > rejectionLasts || v.over(channel, r.bytes) == ""
	})
	return len(v.rejected) > 0
}

func (v *Volume) noteRejection(channel string, bytes int64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.rejected[channel] = rejection{bytes, v.cfg.Now()}
}
