package command

import (
	"unicode/utf8"

	"penstock/event"
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

// Outcome is a result for the deliveries First..Last of one emitter.
type Outcome struct {
	First, Last uint64 // channel sequence numbers, inclusive
	Kind        delivery.Kind
	Attempts    uint32 // since the last report, this one included
	At          int64  // unix nanoseconds of the last attempt
	Class       delivery.Class
	Cause       delivery.Cause
	Status      uint16 // HTTP status, 0 = none
	Reason      string // at most MaxReason bytes
	// Positions lists the position of each delivery, for Dead and Poison only. The state machine stores no
	// payloads, so it needs these to locate the events.
	Positions []event.Position
	// Batch is the id of their batch, encoded only with Positions. A later owner needs it to
	// rebuild and replay the dead letters with the same id (P6).
	Batch [16]byte
	// Wait is for Failed only.
	Wait Wait
	// Fingerprint is for failures only.
	Fingerprint delivery.Fingerprint
}

// Wait describes how a batch waits after a failed attempt.
type Wait struct {
	RetryAfter int64 // nanoseconds requested by the destination, or 0; with ClassLease, the length of the event's lease
	// Head is the position of its first pending event. It is set only if the batch blocks an order key.
	Head   event.Position
	Parked bool // its retries are used up
	// Receive is the id of the receive that has begun a lease, until a worker changes that. Otherwise it is 0.
	Receive uint64
	// Excused is the number of all attempts so far that do not count for the limit: receives while an earlier event of the key
	// was not done, and attempts that the spec has stopped.
	Excused uint32
}

// The flags of a Wait.
const (
	isParked   = 1
	hasReceive = 2
	hasExcused = 4
)

// These are set in the kind of an outcome that ends with a Wait, a Fingerprint or a Cause.
const (
	hasWait        = 0x80
	hasFingerprint = 0x40
	hasCause       = 0x20
)

// Append appends w, for outcomes and for the state.
//
//	| retry after, nanoseconds z | head index n | head ordinal n | flags: 1 parked, 2 receive, 4 excused |
//	| with the flag 2: receive w | with the flag 4: excused n |
func (w Wait) Append(dst []byte) []byte {
	dst = appendPosition(wire.AppendInt(dst, w.RetryAfter), w.Head)

	var flags byte
	if w.Parked {
		flags = isParked
	}
	if w.Receive != 0 {
		flags |= hasReceive
	}
	if w.Excused != 0 {
		flags |= hasExcused
	}
	dst = append(dst, flags)

	if w.Receive != 0 {
		dst = wire.AppendWord(dst, w.Receive)
	}
	if w.Excused != 0 {
		dst = wire.AppendUint(dst, uint64(w.Excused))
	}
	return dst
}

// ReadWait is the inverse of Wait.Append.
func ReadWait(r *wire.Reader) Wait {
	w := Wait{RetryAfter: r.Int(), Head: readPosition(r)}

	flags := r.Byte()
	w.Parked = flags&isParked != 0
	if flags&hasReceive != 0 {
		w.Receive = r.Word()
	}
	if flags&hasExcused != 0 {
		w.Excused = r.Uint32()
	}

	unknownFlags := flags > isParked|hasReceive|hasExcused
	emptyReceive := flags&hasReceive != 0 && w.Receive == 0
	emptyExcused := flags&hasExcused != 0 && w.Excused == 0
	if unknownFlags || emptyReceive || emptyExcused {
		r.Fail("flags of a wait: %d", flags)
	}
	return w
}

// appendOutcome appends one outcome, followed by its Wait, its Fingerprint (n) and its Cause (1) if it has them.
//
//	+-------+------------+------+----------+------+-------+--------+--------+-------+---------------------------+------------+
//	| first | last-first | kind | attempts | at   | class | status | reason | count | positions, as differences | batch |
//	+-------+------------+------+----------+------+-------+--------+--------+-------+---------------------------+------------+
//	  n       n            1      n          w      1       n        s        n       { index - previous index  n, 16, if count
//	                                                                                   ordinal  n } ...            is not 0
func appendOutcome(dst []byte, o *Outcome) []byte {
	dst = wire.AppendUint(dst, o.First)
	dst = wire.AppendUint(dst, o.Last-o.First)

	kind := byte(o.Kind)
	if o.Wait != (Wait{}) {
		kind |= hasWait
	}
	if o.Fingerprint != 0 {
		kind |= hasFingerprint
	}
	if o.Cause != delivery.CauseOther {
		kind |= hasCause
	}

	dst = wire.AppendUint(append(dst, kind), uint64(o.Attempts))
	dst = append(wire.AppendWord(dst, uint64(o.At)), byte(o.Class))
	dst = wire.AppendUint(dst, uint64(o.Status))
	dst = wire.AppendString(dst, cutText(o.Reason, delivery.MaxReason))

	dst = appendPositions(dst, o.Positions)
	if len(o.Positions) > 0 {
		dst = append(dst, o.Batch[:]...)
	}

	if kind&hasWait != 0 {
		dst = o.Wait.Append(dst)
	}
	if kind&hasFingerprint != 0 {
		dst = wire.AppendUint(dst, uint64(o.Fingerprint))
	}
	if kind&hasCause != 0 {
		dst = append(dst, byte(o.Cause))
	}
	return dst
}

// smallestOutcome is the size of an outcome whose every varint is one byte.
const smallestOutcome = 16

func readOutcome(r *wire.Reader) Outcome {
	var o Outcome
	o.First = r.Uint()
	o.Last = o.First + r.Uint()
	if o.Last < o.First {
		r.Fail("outcome ends before it begins")
	}

	kind := r.Byte()
	o.Kind = delivery.Kind(kind &^ (hasWait | hasFingerprint | hasCause))
	if r.Err() == nil && (o.Kind < delivery.Delivered || o.Kind > delivery.Expired) {
		r.Fail("outcome kind %d", o.Kind)
	}

	o.Attempts = r.Uint32()
	o.At = int64(r.Word())
	if o.Class = delivery.Class(r.Byte()); !o.Class.Known() {
		r.Fail("outcome class %d", o.Class)
	}

	status := r.Uint32()
	if status > 1<<16-1 {
		r.Fail("outcome status %d", status)
	}
	o.Status = uint16(status)
	o.Reason = r.String(delivery.MaxReason)

	o.Positions = readPositions(r)
	if len(o.Positions) > 0 {
		copy(o.Batch[:], r.Raw(len(o.Batch)))
	}

	if kind&hasWait != 0 {
		if o.Wait = ReadWait(r); o.Wait == (Wait{}) {
			r.Fail("empty wait")
		}
	}
	if kind&hasFingerprint != 0 {
		if o.Fingerprint = delivery.Fingerprint(r.Uint32()); o.Fingerprint == 0 {
			r.Fail("empty fingerprint")
		}
	}
	if kind&hasCause != 0 {
		o.Cause = ReadCause(r)
	}

	return o
}

// ReadCause reads a cause, for outcomes and for the state. It rejects CauseOther, which is encoded by leaving the byte out.
func ReadCause(r *wire.Reader) delivery.Cause {
	cause := delivery.Cause(r.Byte())
	if cause == delivery.CauseOther || !cause.Known() {
		r.Fail("cause %d", cause)
	}
	return cause
}

// appendPositions appends a list of positions in log order, each index as the difference to the one before.
func appendPositions(dst []byte, ps []event.Position) []byte {
	dst = wire.AppendUint(dst, uint64(len(ps)))
	last := uint64(0)
	for _, p := range ps {
		dst = wire.AppendUint(wire.AppendUint(dst, p.Index-last), uint64(p.Ordinal))
		last = p.Index
	}
	return dst
}

// readPositions is the inverse of appendPositions.
func readPositions(r *wire.Reader) []event.Position {
	n := r.Count(2)
	if n == 0 {
		return nil
	}

	ps := make([]event.Position, 0, n)
	last := uint64(0)
	for range n {
		last += r.Uint()
		ps = append(ps, event.Position{Index: last, Ordinal: r.Uint32()})
	}
	return ps
}

// Append implements Command.
func (c Outcomes) Append(dst []byte) []byte {
	dst = wire.AppendUint(head(dst, KindOutcomes), c.ChannelIndex)
	dst = wire.AppendUint(dst, c.EmitterIndex)
	dst = wire.AppendUint(dst, c.Epoch)
	dst = wire.AppendString(dst, c.Node)

	dst = wire.AppendUint(dst, uint64(len(c.Outcomes)))
	for i := range c.Outcomes {
		dst = appendOutcome(dst, &c.Outcomes[i])
	}
	return dst
}

func decodeOutcomes(r *wire.Reader) Command {
	c := Outcomes{EmitterRef: readEmitterRef(r), Epoch: r.Uint(), Node: r.String(maxName)}

	n := r.Count(smallestOutcome)
	if n > 0 {
		c.Outcomes = make([]Outcome, 0, min(n, 1024))
	}
	for range n {
		c.Outcomes = append(c.Outcomes, readOutcome(r))
	}
	return c
}

// cutText shortens s to limit bytes without cutting a rune in two.
func cutText(s string, limit int) string {
	if len(s) <= limit {
		return s
	}

	for limit > 0 && !utf8.RuneStart(s[limit]) {
		limit--
	}
	return s[:limit]
}
