package command

import (
	"penstock/event"
	"penstock/fsm/internal/wire"
)

// Preserve copies one channel's accepted events in the entries From..To-1 to the end of the log, so that they stay readable
// after a Yield (docs/internals/design/retention.md#fair-history). Its result is a PlainResult.
type Preserve struct {
	ChannelIndex uint64
	From, To     uint64
	// Parts ascend by position. An entry of the channel without a part was lost.
	Parts []PreservedPart
}

// PreservedPart has consecutive events of one entry, beginning at Position.
type PreservedPart struct {
	event.Position
	Stamp int64
	Body  []byte // an event.Request
}

// Kind implements Command.
func (Preserve) Kind() Kind { return KindPreserve }

// Append appends
//
//	| channel n | from n | to n | count n | { index - index before n, ordinal n, stamp - stamp before z, request s } ... |
func (c Preserve) Append(dst []byte) []byte {
	dst = wire.AppendUint(wire.AppendUint(wire.AppendUint(head(dst, KindPreserve), c.ChannelIndex), c.From), c.To)
	dst = wire.AppendUint(dst, uint64(len(c.Parts)))

	var before PreservedPart
	for _, p := range c.Parts {
		dst = wire.AppendUint(wire.AppendUint(dst, p.Index-before.Index), uint64(p.Ordinal))
		dst = wire.AppendBytes(wire.AppendInt(dst, p.Stamp-before.Stamp), p.Body)
		before = p
	}
	return dst
}

func decodePreserve(r *wire.Reader) Command {
	c := Preserve{ChannelIndex: r.Uint(), From: r.Uint(), To: r.Uint()}

	var before PreservedPart
	for range r.Count(4) {
		position := event.Position{Index: before.Index + r.Uint(), Ordinal: r.Uint32()}
		before = PreservedPart{Position: position, Stamp: before.Stamp + r.Int(), Body: r.Bytes()}
		c.Parts = append(c.Parts, before)
	}
	return c
}
