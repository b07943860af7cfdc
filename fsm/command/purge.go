package command

import (
	"fmt"

	"penstock/event"
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

// Purge discards pending deliveries of an emitter, whether they wait, are retried, parked, leased or delayed. Dead letters
// stay. Retrying the command is safe. If its PlainResult is OK, PurgeCountsOf reads the message.
type Purge struct {
	delivery.EmitterRef
	// Last is the highest sequence number to discard, so that a late commit spares newer events. Its batch is closed if it
	// is still open.
	Last uint64
	// Selected, if set, narrows the purge to some of those deliveries.
	Selected *PurgeSelection
}

// PurgeSelection lists the deliveries that the owner of a paused emitter has chosen. The owner also decides which batches
// may lose only some of their events, because the log doesn't record attempts that were cut off.
type PurgeSelection struct {
	// PausedAt is the stamp of the pause. The choice holds only while nothing is sent, so the result is StaleSpec after a resume.
	PausedAt int64
	Seqs     []uint64 // ascending
}

// PurgeCounts is what a Purge has done.
type PurgeCounts struct {
	Discarded uint64 `json:"discarded"`
	// Kept counts the deliveries that share a batch with others that stay, if that batch may have been sent (I6). It also
	// counts the dead letters that are being replayed.
	Kept uint64 `json:"kept"`
}

const purgeCountsFormat = "%d %d"

// Result returns the result of a successful Purge.
func (c PurgeCounts) Result() PlainResult {
	return PlainResult{Status: OK, Message: fmt.Sprintf(purgeCountsFormat, c.Discarded, c.Kept)}
}

// PurgeCountsOf is the inverse of PurgeCounts.Result. It returns zeros for the result of a rejected Purge.
func PurgeCountsOf(r PlainResult) (c PurgeCounts) {
	_, _ = fmt.Sscanf(r.Message, purgeCountsFormat, &c.Discarded, &c.Kept)
	return c
}

// Kind implements Command.
func (Purge) Kind() Kind { return KindPurge }

// Append appends | channel n | emitter n | last n |, and for a selection | paused at z | seqs |.
func (c Purge) Append(dst []byte) []byte {
	dst = wire.AppendUint(wire.AppendUint(wire.AppendUint(head(dst, KindPurge), c.ChannelIndex), c.EmitterIndex), c.Last)
	if c.Selected == nil {
		return dst
	}
	return appendSeqs(wire.AppendInt(dst, c.Selected.PausedAt), c.Selected.Seqs)
}

func decodePurge(r *wire.Reader) Command {
	c := Purge{EmitterRef: readEmitterRef(r), Last: r.Uint()}
	if r.Len() > 0 {
		c.Selected = &PurgeSelection{PausedAt: r.Int(), Seqs: readSeqs(r)}
	}
	return c
}

// PurgeEvents replaces a Purge with a selection from feature level 2 on, and has the same result. It can also take events out of
// a parked batch, and discard dead letters.
type PurgeEvents struct {
	delivery.EmitterRef
	Last uint64
	PurgeSelection
	// Letters makes it discard those of Seqs that are open dead letters too.
	Letters bool
	// Heads has the first remaining event of each stuck batch that loses some, because the state has no positions.
	Heads []Head
	// LeftOut has those of Seqs that leave a batch which was never sent, and which therefore gets a new id.
	LeftOut []uint64
}

// Head is the first pending event of a batch.
type Head struct {
	Seq      uint64
	Position event.Position
}

// Purge returns the command that discards the same pending events.
func (c PurgeEvents) Purge() Purge {
	return Purge{EmitterRef: c.EmitterRef, Last: c.Last, Selected: &c.PurgeSelection}
}

// Kind implements Command.
func (PurgeEvents) Kind() Kind { return KindPurgeEvents }

// Append appends | channel n | emitter n | last n | paused at z | seqs | letters b | count n | { seq n | position } ... | seqs |.
func (c PurgeEvents) Append(dst []byte) []byte {
	dst = wire.AppendUint(wire.AppendUint(wire.AppendUint(head(dst, KindPurgeEvents), c.ChannelIndex), c.EmitterIndex), c.Last)
	dst = appendSeqs(wire.AppendInt(dst, c.PausedAt), c.Seqs)
	dst = wire.AppendUint(wire.AppendBool(dst, c.Letters), uint64(len(c.Heads)))
	for _, h := range c.Heads {
		dst = appendPosition(wire.AppendUint(dst, h.Seq), h.Position)
	}
	return appendSeqs(dst, c.LeftOut)
}

func decodePurgeEvents(r *wire.Reader) Command {
	c := PurgeEvents{
		EmitterRef:     readEmitterRef(r),
		Last:           r.Uint(),
		PurgeSelection: PurgeSelection{PausedAt: r.Int(), Seqs: readSeqs(r)},
		Letters:        r.Bool(),
	}
	for range r.Count(3) {
		h := Head{Seq: r.Uint(), Position: readPosition(r)}
		if h.Position.IsZero() {
			r.Fail("event %d has no position", h.Seq)
		}
		c.Heads = append(c.Heads, h)
	}
	c.LeftOut = readSeqs(r)
	return c
}
