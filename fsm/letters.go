package fsm

import (
	"cmp"
	"encoding/hex"
	"iter"
	"math"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

// letterRange is a contiguous range of deliveries that one outcome turned into dead letters or poison.
type letterRange struct {
	first   uint64
	letters []letterSlot

	// From feature level 2, a failed replay overwrites the description of the failure (setLatestFailure).
	poison   bool
	class    delivery.Class
	cause    delivery.Cause
	status   uint16
	attempts uint32
	reason   string

	at    int64  // time of the last attempt, as reported by the owner
	stamp int64  // of the entry with the outcome
	node  string // the owner that holds the record
	epoch uint64

	// batch is the id of their batch, which may contain other deliveries too.
	batch       [16]byte
	fingerprint delivery.Fingerprint
	row         string
}

// letterSlot is one dead letter in a letterRange. A successful replay or a discard closes it.
type letterSlot struct {
	position       event.Position
	replays        uint32
	closed         bool
	replayRejected bool // the destination has rejected a replay for good
}

// The flags of a letterSlot in its row.
const (
	letterClosed = 1 << iota
	letterReplayRejected
)

func (l *letterSlot) flags() (flags byte) {
	if l.closed {
		flags |= letterClosed
	}
	if l.replayRejected {
		flags |= letterReplayRejected
	}
	return flags
}

// rejected reports whether the destination has ever rejected the letter l of d for good.
func (d *letterRange) rejected(l *letterSlot) bool {
	return l.replayRejected || delivery.RejectedForGood(d.class, d.cause)
}

// appendLetters encodes a range of dead letters.
//
//	key    channel, emitter, first seq
//	value  poison b, class n, status n, attempts n, reason s, at z, stamp z, node s, epoch n, batch [16], count n,
//	       { index difference n, ordinal n, replays n, flags 1 }; if either is set: fingerprint n; if set: cause n
func appendLetters(dst []byte, e *emitter, id rowID) ([]byte, bool) {
	first := id.nums[2]
	i := e.lettersAt(first) - 1
	if i < 0 || e.letters[i].first != first {
		return dst, false
	}

	d := e.letters[i]
	dst = append(wire.AppendBool(dst, d.poison), byte(d.class))
	dst = wire.AppendUint(wire.AppendUint(dst, uint64(d.status)), uint64(d.attempts))
	dst = wire.AppendInt(wire.AppendInt(wire.AppendString(dst, d.reason), d.at), d.stamp)
	dst = wire.AppendUint(wire.AppendString(dst, d.node), d.epoch)
	dst = append(dst, d.batch[:]...)

	dst = wire.AppendUint(dst, uint64(len(d.letters)))
	last := uint64(0)
	for _, l := range d.letters {
		dst = wire.AppendUint(wire.AppendUint(dst, l.position.Index-last), uint64(l.position.Ordinal))
		dst = append(wire.AppendUint(dst, uint64(l.replays)), l.flags())
		last = l.position.Index
	}

	if d.fingerprint != 0 || d.cause != delivery.CauseOther {
		dst = wire.AppendUint(dst, uint64(d.fingerprint))
	}
	if d.cause != delivery.CauseOther {
		dst = append(dst, byte(d.cause))
	}
	return dst, true
}

func readLetters(_ *state, e *emitter, id rowID, r *wire.Reader) {
	d := &letterRange{
		first:    id.nums[2],
		row:      id.row,
		poison:   r.Bool(),
		class:    delivery.Class(r.Byte()),
		status:   uint16(r.Uint32()),
		attempts: r.Uint32(),
		reason:   r.String(delivery.MaxReason),
		at:       r.Int(),
		stamp:    r.Int(),
		node:     r.String(1024),
		epoch:    r.Uint(),
	}
	copy(d.batch[:], r.Raw(len(d.batch)))

	last := uint64(0)
	for range r.Count(4) {
		last += r.Uint()
		l := letterSlot{
			position: event.Position{Index: last, Ordinal: r.Uint32()},
			replays:  r.Uint32(),
		}

		flags := r.Byte()
		l.closed = flags&letterClosed != 0
		l.replayRejected = flags&letterReplayRejected != 0
		if flags != l.flags() {
			r.Fail("flags of a dead letter: %d", flags)
		}
		d.letters = append(d.letters, l)
	}

	if r.Len() > 0 {
		d.fingerprint = delivery.Fingerprint(r.Uint32())
	}
	if r.Len() > 0 {
		d.cause = command.ReadCause(r)
	}

	e.letters = append(e.letters, d)
	e.letterSlots += uint64(len(d.letters))
}

func markLettersDirty(s *state, e *emitter, _ table) {
	for _, d := range e.letters {
		s.markDirty(d.row)
	}
}

// FailedDelivery describes an open dead letter, a poison delivery or a stuck batch (stuck.go).
type FailedDelivery struct {
	ID               string // stable: Machine.DeadLetterID
	Channel, Emitter string
	delivery.EmitterRef
	Seq      uint64
	Position event.Position

	State        string // "dead" or "poison"; for a stuck batch, StateParked or StateRetrying
	Class        delivery.Class
	Cause        delivery.Cause
	Status       uint16
	Fingerprint  delivery.Fingerprint // never 0
	Attempts     uint32
	Redeliveries uint32 // replays that failed
	MaxRetries   int    // from the spec: scheduled replays stop when Redeliveries reaches it
	Rejected     bool   // the destination has rejected it for good, so only an operator resends it
	Exhausted    bool   // it was not rejected, but has had its last automatic attempt

	Claimed   bool  // a replay is running
	ClaimedAt int64 // stamp
	ClaimID   [16]byte

	Reason string
	At     int64 // time of the last attempt as reported by the owner, in Unix nanoseconds
	Stamp  int64 // of the entry that made it a dead letter

	Node    string // the owner at that time
	Epoch   uint64
	Owner   string // the current owner, whose volume has the record; "" if none
	BatchID string // id of the original batch, as reported by the owner

	StuckEvents int   // pending events of a stuck batch (see stuck.go); 0 for a real dead letter
	StuckSince  int64 // time of a stuck batch's first failure, like At

	selectedBy uint64 // as in retry

	// Name derives the ids from these.
	cluster, batch [16]byte
}

// FailedAt returns the stamp by which d is selected. That of a stuck batch is its first failure, so further attempts don't change it.
func (d *FailedDelivery) FailedAt() int64 { return cmp.Or(d.Stamp, d.StuckSince) }

// NeverSent reports whether d is poison that was left out of its batch, and so has no verdict of its emitter's
// selection. invalid is the poison flag of its event.
func (d *FailedDelivery) NeverSent(invalid bool) bool {
	return d.State == StatePoison && (invalid || d.Cause.LeftOut())
}

// The states of a dead letter.
const (
	StateDead   = "dead"
	StatePoison = "poison"
)

// DeadLetterOf returns the open dead letter of one delivery.
func (m *Machine) DeadLetterOf(ref delivery.EmitterRef, seq uint64) (FailedDelivery, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.deadLetterOf(m.mu.emitter(ref), seq)
}

func (s *state) deadLetterOf(e *emitter, seq uint64) (FailedDelivery, bool) {
	if e == nil {
		return FailedDelivery{}, false
	}

	d, l := e.letterAt(seq)
	if l == nil || l.closed {
		return FailedDelivery{}, false
	}
	return s.deadLetter(e, d, int(seq-d.first)), true
}

func (d *letterRange) state() string {
	if d.poison {
		return StatePoison
	}
	return StateDead
}

func (d *letterRange) fingerprintOrDefault() delivery.Fingerprint {
	return cmp.Or(d.fingerprint, delivery.StatusFingerprint(d.class, d.status))
}

// Name fills in ID and BatchID. A stuck batch has its id already.
func (d *FailedDelivery) Name() {
	if d.ID == "" {
		id := letterID(d.cluster, d.EmitterRef, d.Position)
		d.ID = hex.EncodeToString(id[:])
	}
	if d.batch != [16]byte{} {
		d.BatchID = hex.EncodeToString(d.batch[:])
	}
}

func (s *state) deadLetter(e *emitter, d *letterRange, i int) FailedDelivery {
	l := s.unnamedLetter(e, d, i)
	l.Name()
	return l
}

// unnamedLetter describes a dead letter without its ids, which are expensive to compute.
func (s *state) unnamedLetter(e *emitter, d *letterRange, i int) FailedDelivery {
	l := FailedDelivery{
		Channel:      e.ch.spec.Name,
		Emitter:      e.name,
		EmitterRef:   e.ref(),
		Seq:          d.first + uint64(i),
		Position:     d.letters[i].position,
		State:        d.state(),
		Class:        d.class,
		Cause:        d.cause,
		Status:       d.status,
		Attempts:     d.attempts,
		Redeliveries: d.letters[i].replays,
		Rejected:     d.rejected(&d.letters[i]),
		Reason:       d.reason,
		At:           d.at,
		Stamp:        d.stamp,
		Node:         d.node,
		Epoch:        d.epoch,
		Owner:        e.owner,
		Fingerprint:  d.fingerprintOrDefault(),
		cluster:      s.timelineID(d.letters[i].position.Index),
		batch:        d.batch,
	}
	l.MaxRetries = e.spec.DeadLetter.MaxRetries
	l.Exhausted = !d.poison && !l.Rejected && e.spec.DeadLetter.Exhausted(l.Redeliveries)

	if k := e.claims[l.Seq]; k != nil {
		l.Claimed = true
		l.ClaimedAt = k.stamp
		l.ClaimID = k.id
	}
	return l
}

// LetterCursor is a pagination cursor. Dead letters are ordered by its fields.
type LetterCursor struct{ ChannelIndex, EmitterIndex, Seq uint64 }

// LetterQuery selects open dead letters. Empty filters match all of them. StateParked and StateRetrying
// select stuck batches instead.
type LetterQuery struct {
	Channel, Emitter, State string
	After                   LetterCursor
	Limit                   int // 0 = 100
	// Replayable selects only letters fit for a scheduled replay: dead, not rejected, and below max_retries. An
	// emitter has none while a job reads its dead letters.
	Replayable bool
	// WithParked makes a query without a State return the parked batches too, among the letters and in log order.
	WithParked bool
	// Job, if set, adds to those the batches that this job has released, and that are now retrying.
	Job *Job
}

// FailedDeliveryPage returns up to q.Limit open dead letters after the cursor, the next cursor, and whether more follow.
// It does not scan the letters of earlier pages. If q.State is StateParked or StateRetrying, it lists stuck batches
// instead.
func (m *Machine) FailedDeliveryPage(q LetterQuery) (page []FailedDelivery, next LetterCursor, more bool) {
	page, next, more = m.letterPage(nil, q)
	for i := range page {
		page[i].Name()
	}
	return page, next, more
}

// Letters iterates over all open dead letters that q selects, whatever its Limit. It is fast, because it leaves out
// their ids: see FailedDelivery.Name. Each letter is valid until the next one. The state may change meanwhile.
func (m *Machine) Letters(q LetterQuery) iter.Seq[*FailedDelivery] {
	return func(yield func(*FailedDelivery) bool) {
		var page []FailedDelivery
		q, more := q, true
		q.Limit = 2048

		for more {
			page, q.After, more = m.letterPage(page[:0], q)
			for i := range page {
				if !yield(&page[i]) {
					return
				}
			}
		}
	}
}

func (m *Machine) letterPage(page []FailedDelivery, q LetterQuery) (_ []FailedDelivery, next LetterCursor, more bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	if q.Limit <= 0 {
		q.Limit = 100
	}
	next = q.After

	channels := m.mu.active // by creation index
	if q.Channel != "" {
		channels = nil
		if c := m.mu.names[q.Channel]; c != nil {
			channels = []*channel{c}
		}
	}

	for _, c := range channels {
		if c.index < q.After.ChannelIndex {
			continue
		}
		for _, e := range c.byIndex() {
			if (q.Emitter != "" && e.name != q.Emitter) || (q.Replayable && m.mu.jobOverLetters(e.ref(), anyJob) != nil) {
				continue
			}

			var after uint64
			if c.index == q.After.ChannelIndex {
				if e.index < q.After.EmitterIndex {
					continue
				}
				if e.index == q.After.EmitterIndex {
					after = q.After.Seq
				}
			}

			for l := range m.mu.openLetters(e, q, after) {
				if len(page) == q.Limit {
					return page, next, true
				}
				page = append(page, l)
				next = LetterCursor{c.index, e.index, l.Seq}
			}
		}
	}
	return page, next, false
}

// openLetters iterates over the emitter's matching open letters with Seq > after. It leaves out their ids.
func (s *state) openLetters(e *emitter, q LetterQuery, after uint64) func(func(FailedDelivery) bool) {
	if q.State == StateParked || q.State == StateRetrying {
		return e.stuckLetters(q.State, after)
	}
	if q.WithParked && q.State == "" && len(e.retries) > 0 {
		q.WithParked = false
		return mergeBySeq(s.openLetters(e, q, after), e.parkedLetters(q.Job, after))
	}

	return func(yield func(FailedDelivery) bool) {
		for _, d := range e.letters[max(e.lettersAt(after)-1, 0):] {
			if (q.State != "" && q.State != d.state()) || (q.Replayable && d.poison) {
				continue
			}

			for i := range d.letters {
				seq := d.first + uint64(i)
				if d.letters[i].closed || seq <= after {
					continue
				}
				if q.Replayable && (d.rejected(&d.letters[i]) || e.spec.DeadLetter.Exhausted(d.letters[i].replays)) {
					continue
				}
				if !yield(s.unnamedLetter(e, d, i)) {
					return
				}
			}
		}
	}
}

// mergeBySeq merges two ascending sequences.
func mergeBySeq(a, b iter.Seq[FailedDelivery]) iter.Seq[FailedDelivery] {
	return func(yield func(FailedDelivery) bool) {
		pull, stop := iter.Pull(b)
		defer stop()

		next, more := pull()
		for d := range a {
			for ; more && next.Seq < d.Seq; next, more = pull() {
				if !yield(next) {
					return
				}
			}
			if !yield(d) {
				return
			}
		}

		for more && yield(next) {
			next, more = pull()
		}
	}
}

// LetterTotals summarises the open dead letters of one emitter.
type LetterTotals struct {
	Channel, Emitter string
	delivery.EmitterRef
	Dead, Poison             uint64
	Claimed                  int   // replays under way
	OldestDead, OldestPoison int64 // stamps; 0 without one
}

// LetterTotals returns the totals of every emitter that has open dead letters or poison.
func (m *Machine) LetterTotals() []LetterTotals {
	m.mu.RLock()
	defer m.mu.RUnlock()

	var all []LetterTotals
	for _, c := range m.mu.active {
		for _, e := range c.emitters {
			if e.dead+e.poison == 0 {
				continue
			}

			t := LetterTotals{
				Channel:    c.spec.Name,
				Emitter:    e.name,
				EmitterRef: e.ref(),
				Dead:       e.dead,
				Poison:     e.poison,
				Claimed:    len(e.claims),
			}
			for _, d := range e.letters {
				oldest := &t.OldestDead
				if d.poison {
					oldest = &t.OldestPoison
				}
				if *oldest == 0 || d.stamp < *oldest {
					*oldest = d.stamp
				}
			}
			all = append(all, t)
		}
	}
	return all
}

// DeadLetters is FailedDeliveryPage without a limit. An empty filter matches everything.
func (m *Machine) DeadLetters(channel, emitter, state string) []FailedDelivery {
	all, _, _ := m.FailedDeliveryPage(LetterQuery{Channel: channel, Emitter: emitter, State: state, Limit: math.MaxInt})
	return all
}

// SettledBelow returns the lowest sequence number that the emitter may still retry or replay as a dead letter or
// poison. It never falls. It is 0 for an unknown emitter.
func (m *Machine) SettledBelow(ref delivery.EmitterRef) uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil {
		return 0
	}

	for oldest := range m.mu.openLetters(e, LetterQuery{}, 0) {
		return min(oldest.Seq, e.low+1)
	}
	return e.low + 1
}

// FirstPoison returns the sequence number of the emitter's oldest open poison. It ignores events that were accepted below feature
// level 2, because later events have passed those already.
func (m *Machine) FirstPoison(ref delivery.EmitterRef) (seq uint64, ok bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil || e.poison == 0 {
		return 0, false
	}

	for letter := range m.mu.openLetters(e, LetterQuery{State: StatePoison}, 0) {
		if !m.mu.predatesLevel2(letter.Position.Index) {
			return letter.Seq, true
		}
	}
	return 0, false
}
