package dlq

import (
	"maps"
	"time"
)

// refusal is an append that found no room.
type refusal struct {
	bytes int64
	at    time.Time
}

// refusalLasts is longer than a held emitter waits between two appends. After it, the writer is taken to be gone.
const refusalLasts = time.Minute

// Refusing reports whether a recent append was refused for lack of room, and would be refused again.
func (v *Volume) Rejecting() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.refusing()
}

func (v *Volume) refusing() bool {
	maps.DeleteFunc(v.refused, func(channel string, r refusal) bool {
		return v.cfg.Now().Sub(r.at) > refusalLasts || v.over(channel, r.bytes) == ""
	})
	return len(v.refused) > 0
}

func (v *Volume) noteRefusal(channel string, bytes int64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.refused[channel] = refusal{bytes, v.cfg.Now()}
}
