package fsm

import (
	"slices"

	"penstock/event"
)

// readGrace is how long an event stays readable after retention.keep has ended. Without it, a tail of a channel that keeps
// nothing would lose the race with the deliveries. It affects the replicated state and must never change.
const readGrace = 55 * second

// needsPayload reports whether some emitter has the event pending, or as an open dead letter. An erased payload is never
// needed again (see startPoint). Unlike needs, it returns false if a pending batch needs only the event's position.
func (c *channel) needsPayload(seq uint64) bool {
	return slices.ContainsFunc(c.emitters, func(e *emitter) bool {
		if seq <= e.start {
			return false
		}
		_, letter := e.letterAt(seq)
		return !e.has(seq) || (letter != nil && !letter.closed)
	})
}

// NeedsPayload reports whether some emitter has the event pending, or as an open dead letter.
func (m *Machine) NeedsPayload(channelIndex, seq uint64) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.channels[channelIndex]
	return c != nil && c.needsPayload(seq)
}

// Retention says which events of a channel a client may read at some time.
type Retention struct {
	// KeptAfter is the stamp after which all are readable.
	KeptAfter int64
	// NeedsSome is set if an older one may be readable too. NeedsPayload decides that.
	NeedsSome bool
}

// RetentionAt returns what is readable of a channel at the stamp now. Of a deleted channel, nothing is.
func (m *Machine) RetentionAt(channelIndex uint64, now int64) Retention {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.channels[channelIndex]
	if c == nil {
		return Retention{KeptAfter: 1<<63 - 1}
	}
	return Retention{KeptAfter: m.mu.keepCutoff(c, now) - readGrace, NeedsSome: !c.idle()}
}

// erasedTo returns the sequence number up to which carried events may lack their payloads, or 0 if none does. A new
// emitter must start after it.
//
// To free old segments, the leader copies ("carries") runs of consecutive events to the end of the log, and may leave out
// the payloads that no emitter needs any more. The state records only which runs have such gaps, so the result is the last
// event of the last of those runs.
func (c *carried) erasedTo() uint64 {
	for _, r := range slices.Backward(c.runs) {
		if r.erased {
			return r.last()
		}
	}
	return 0
}

// carriedPayloads compares the events of a carry command, from the sequence number first on, with what is needed now.
type carriedPayloads struct {
	erased   bool // an event comes without its payload
	missing  bool // such a payload is needed, because an emitter was added meanwhile
	needless bool // a payload is not needed any more
}

func (c *channel) checkPayloads(events *event.Request, first uint64) (p carriedPayloads) {
	for i := range events.Len() {
		erased := events.Envelope(i).Erased()
		needed := c.needsPayload(first + uint64(i))
		p.erased = p.erased || erased
		p.missing = p.missing || (erased && needed)
		p.needless = p.needless || (!erased && !needed)
	}
	return p
}
