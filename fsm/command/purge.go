package command

import (
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

// Purge discards the pending deliveries of a queue, whether they wait, are leased or are delayed. Dead letters stay.
type Purge struct {
	delivery.EmitterRef
	Last uint64 // the highest sequence number to discard, so that a late commit spares newer events
}

// Kind implements Command.
func (Purge) Kind() Kind { return KindPurge }

// Append appends | channel n | emitter n | last n |.
func (c Purge) Append(dst []byte) []byte {
	return wire.AppendUint(wire.AppendUint(wire.AppendUint(head(dst, KindPurge), c.ChannelIndex), c.EmitterIndex), c.Last)
}

func decodePurge(r *wire.Reader) Command { return Purge{EmitterRef: readEmitterRef(r), Last: r.Uint()} }
