package command

import "penstock/fsm/internal/wire"

// Withdraw replaces Cancel from feature level 2 on, and has the same result. It also keeps replays from sending what was
// cancelled, so it does three more things:
//
//   - It discards the open poison among Seqs, whatever the deadline.
//   - It marks the originals of the copies that it cancels as discarded.
//   - If it has a DedupKey but finds nothing to cancel, it remembers that key, because the event may have been filtered.
//     Seqs may be empty for that purpose.
type Withdraw struct {
	Cancel
	Originals []Original
}

// Original says that a replay has made the event Copy from the earlier event Seq, directly or through other copies.
type Original struct{ Copy, Seq uint64 }

// Kind implements Command.
func (Withdraw) Kind() Kind { return KindWithdraw }

// Append appends | count n | { copy n | seq n } ... | the body of a cancel |, but with the dedup key even if it is zero.
func (c Withdraw) Append(dst []byte) []byte {
	dst = wire.AppendUint(head(dst, KindWithdraw), uint64(len(c.Originals)))
	for _, o := range c.Originals {
		dst = wire.AppendUint(wire.AppendUint(dst, o.Copy), o.Seq)
	}
	return append(c.appendWithoutKey(dst), c.DedupKey[:]...)
}

func decodeWithdraw(r *wire.Reader) Command {
	var c Withdraw
	for range r.Count(2) {
		o := Original{Copy: r.Uint(), Seq: r.Uint()}
		if o.Seq == 0 || o.Seq >= o.Copy {
			r.Fail("event %d as the original of event %d", o.Seq, o.Copy)
		}
		c.Originals = append(c.Originals, o)
	}

	c.Cancel = readCancelWithoutKey(r)
	copy(c.DedupKey[:], r.Raw(len(c.DedupKey)))
	return c
}
