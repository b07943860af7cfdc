package command

import (
	"fmt"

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

// PurgeSelection lists the deliveries that the owner of a paused emitter has chosen. The owner also sees to it that no batch
// which may have been sent loses only some of its events, because the log doesn't record attempts that were cut off.
type PurgeSelection struct {
	// PausedAt is the stamp of the pause. The choice holds only while nothing is sent, so the result is StaleSpec after a resume.
	PausedAt int64
	Seqs     []uint64 // ascending
}

// PurgeCounts is what a Purge has done.
type PurgeCounts struct {
	Discarded uint64 `json:"discarded"`
	// Kept counts the deliveries that share a batch with others that stay, if that batch may have been sent (I6).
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
