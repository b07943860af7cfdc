package command

import "penstock/fsm/internal/wire"

// Timeline begins a new timeline after its entry. Every leader commits one before it accepts proposals.
type Timeline struct {
	ID   [16]byte // random
	Wall int64    // the wall clock, in Unix nanoseconds
}

// Kind implements Command.
func (Timeline) Kind() Kind { return KindTimeline }

// Append appends | id [16] | wall z |.
func (c Timeline) Append(dst []byte) []byte {
	return wire.AppendInt(append(head(dst, KindTimeline), c.ID[:]...), c.Wall)
}

func decodeTimeline(r *wire.Reader) Command {
	var c Timeline
	copy(c.ID[:], r.Raw(len(c.ID)))
	c.Wall = r.Int()
	return c
}
