package logread

import (
	"context"

	"penstock/event"
)

// Numbered is an event with its sequence number in its channel.
type Numbered struct {
	Item
	Seq uint64
}

// Walk calls fn for each accepted event of the channel with its sequence number, from an entry that begins with sequence
// number seq, up to and including the entry at to, until fn returns false. An entry that is lost ends it with a LostError: how many events it held
// is not known, so whatever is behind it would get a wrong number, and with it be taken for another event (I6).
func (r *Reader) Walk(ctx context.Context, channelIndex, index, seq, to uint64, fn func(Numbered) bool) error {
	return r.walk(ctx, channelIndex, Cursor{Seq: seq, At: event.Position{Index: index}}, to, fn)
}

// walk numbers the channel's accepted events from a cursor through log index to, until fn returns false. It
// stops at a lost entry with a LostError, because all later numbers could be wrong (I6).
func (r *Reader) walk(ctx context.Context, channelIndex uint64, from Cursor, to uint64, fn func(Numbered) bool) error {
	lost := func(index uint64) error { return &LostError{Index: index} }
	seq := from.Seq
	_, err := r.scanEntries(ctx, channelIndex, from.At, to, lost, func(it Item) bool {
		more := fn(Numbered{Item: it, Seq: seq})
		seq++
		return more
	})
	return err
}
