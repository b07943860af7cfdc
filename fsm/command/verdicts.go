package command

import (
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

// Verdicts reports which events the filters of Node's emitters select. Each item is applied independently.
type Verdicts struct {
	Node  string
	Items []VerdictRange
}

// VerdictRange decides the events First..Last for one emitter. An event that it does not list is filtered. It is valid
// only from the owner in the current epoch, and only if First is the emitter's first undecided event.
type VerdictRange struct {
	delivery.EmitterRef
	Epoch       uint64
	First, Last uint64   // channel sequence numbers, inclusive
	Selected    []uint64 // the events that stay pending, ascending
	Failed      []uint64 // those among Selected for which the filter or the transform failed
}

// Kind implements Command.
func (Verdicts) Kind() Kind { return KindVerdicts }

// Append implements Command.
//
//	| node s | count n | { channel n | emitter n | epoch n | first n | last n | selected seqs | failed seqs } ... |
func (c Verdicts) Append(dst []byte) []byte {
	dst = wire.AppendUint(wire.AppendString(head(dst, KindVerdicts), c.Node), uint64(len(c.Items)))
	for _, v := range c.Items {
		for _, n := range [...]uint64{v.ChannelIndex, v.EmitterIndex, v.Epoch, v.First, v.Last} {
			dst = wire.AppendUint(dst, n)
		}
		dst = appendSeqs(appendSeqs(dst, v.Selected), v.Failed)
	}
	return dst
}

func decodeVerdicts(r *wire.Reader) Command {
	c := Verdicts{Node: r.String(maxName)}
	for range r.Count(7) {
		c.Items = append(c.Items, VerdictRange{
			EmitterRef: readEmitterRef(r),
			Epoch:      r.Uint(),
			First:      r.Uint(),
			Last:       r.Uint(),
			Selected:   readSeqs(r),
			Failed:     readSeqs(r),
		})
	}
	return c
}
