package command

import (
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

// Cancel discards delayed events of one emitter. The state machine does not know when an event is due, so the proposer
// works that out, and the command applies only while its result still holds. Retrying the command is safe.
//
// Its LettersResult has one of the states below for each event.
type Cancel struct {
	delivery.EmitterRef
	// SpecVersion and CalendarRevision are those under which the proposer has computed the due times.
	SpecVersion, CalendarRevision uint64
	// Deadline is the latest stamp at which the command may apply.
	Deadline int64
	Seqs     []uint64 // ascending
	// DedupKey is that of the source and id by which a producer cancels, and zero for an operator. If the command cancels
	// an event, a resend with this key becomes a conflict.
	DedupKey [16]byte
}

// The states of an event in the result of a Cancel.
const (
	CancelDone       = delivery.LetterOpen       // this command has cancelled it
	CancelNotPending = delivery.LetterResolved   // it was resolved already, or does not exist
	CancelUndecided  = delivery.LetterInProgress // it still waits for its verdict, so another command is needed
	CancelTooLate    = delivery.LetterForbidden  // the deadline has passed, or its batch has had an attempt
)

// Kind implements Command.
func (Cancel) Kind() Kind { return KindCancel }

// Append appends | channel n | emitter n | spec version n | calendar revision n | deadline z | seqs | dedup key [16] |.
// A zero key is left out.
func (c Cancel) Append(dst []byte) []byte {
	dst = c.appendWithoutKey(head(dst, KindCancel))
	if c.DedupKey != [16]byte{} {
		dst = append(dst, c.DedupKey[:]...)
	}
	return dst
}

func (c Cancel) appendWithoutKey(dst []byte) []byte {
	for _, n := range [...]uint64{c.ChannelIndex, c.EmitterIndex, c.SpecVersion, c.CalendarRevision} {
		dst = wire.AppendUint(dst, n)
	}
	return appendSeqs(wire.AppendInt(dst, c.Deadline), c.Seqs)
}

func readCancelWithoutKey(r *wire.Reader) Cancel {
	return Cancel{
		EmitterRef:       readEmitterRef(r),
		SpecVersion:      r.Uint(),
		CalendarRevision: r.Uint(),
		Deadline:         r.Int(),
		Seqs:             readSeqs(r),
	}
}

func decodeCancel(r *wire.Reader) Command {
	c := readCancelWithoutKey(r)
	if r.Len() > 0 {
		copy(c.DedupKey[:], r.Raw(len(c.DedupKey)))
		if c.DedupKey == [16]byte{} {
			r.Fail("a zero dedup key")
		}
	}
	return c
}
