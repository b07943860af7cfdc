package fsm

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"math"

	"penstock/event"
	"penstock/internal/delivery"
)

// DeadLetter is the replicated record of an open dead letter or poison delivery.
type DeadLetter struct {
	ID               string // stable: DeadLetterID
	Channel, Emitter string
	delivery.EmitterRef
	Seq          uint64
	Position     event.Position
	State        string // "dead" or "poison"
	Class        delivery.Class
	Status       uint16
	Attempts     uint32
	Redeliveries uint32 // replays that failed
	MaxRetries   int    // from the spec: scheduled replays stop when Redeliveries reaches it
	Claimed      bool   // a replay is running
	ClaimedAt    int64  // stamp
	ClaimID      [16]byte
	Reason       string
	At           int64  // time of the last attempt as reported by the owner, in Unix nanoseconds
	Stamp        int64  // of the entry that made it a dead letter
	Node         string // the owner at that time
	Epoch        uint64
	Owner        string // the current owner, whose volume has the record; "" if none
	BatchID      string // id of the original batch, as reported by the owner
	StuckEvents  int    // pending events of a stuck batch (see stuck.go); 0 for a real dead letter
}

// The states of a dead letter.
const (
	StateDead   = "dead"
	StatePoison = "poison"
)

// DeadLetterOf returns the open dead letter of one delivery.
func (m *Machine) DeadLetterOf(ref delivery.EmitterRef, seq uint64) (DeadLetter, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.deadLetterOf(m.mu.emitter(ref), seq)
}

func (s *state) deadLetterOf(e *emitter, seq uint64) (DeadLetter, bool) {
	if e == nil {
		return DeadLetter{}, false
	}
	d, l := e.letterAt(seq)
	if l == nil || l.closed {
		return DeadLetter{}, false
	}
	return e.deadLetter(d, int(seq-d.first)), true
}

func (d *letterRange) state() string {
	if d.poison {
		return StatePoison
	}
	return StateDead
}

func (e *emitter) deadLetter(d *letterRange, i int) DeadLetter {
	l := DeadLetter{
		ID:      DeadLetterID(e.ref(), d.letters[i].position),
		Channel: e.ch.spec.Name, Emitter: e.name, EmitterRef: e.ref(),
		Seq: d.first + uint64(i), Position: d.letters[i].position, State: d.state(), Class: d.class, Status: d.status,
		Attempts: d.attempts, Redeliveries: d.letters[i].replays, Reason: d.reason, At: d.at, Stamp: d.stamp, Node: d.node,
		Epoch: d.epoch, Owner: e.owner,
	}
	l.MaxRetries = e.spec.DeadLetter.MaxRetries
	if k := e.claims[l.Seq]; k != nil {
		l.Claimed, l.ClaimedAt, l.ClaimID = true, k.stamp, k.id
	}
	if d.batch != [16]byte{} {
		l.BatchID = hex.EncodeToString(d.batch[:])
	}
	return l
}

// DeadLetterID returns the permanent id of a dead letter, as 32 hex digits:
//
//	SHA-256("penstock dead letter 1" | channel u64le | emitter u64le | index u64le | ordinal u64le), first 16 bytes
func DeadLetterID(ref delivery.EmitterRef, p event.Position) string {
	id := letterID(ref, p)
	return hex.EncodeToString(id[:])
}

func letterID(ref delivery.EmitterRef, p event.Position) [16]byte {
	return hashID("penstock dead letter 1", nil, ref.ChannelIndex, ref.EmitterIndex, p.Index, uint64(p.Ordinal))
}

// BatchID returns the id of a batch, the same on every attempt, failover, restart and replay (P6, I6).
//
//	SHA-256("penstock compaction 1" | cluster id [16] | channel u64le | emitter u64le | first: index, ordinal u64le |
//	        last: index, ordinal u64le), first 16 bytes as hex
func (m *Machine) BatchID(ref delivery.EmitterRef, first, last event.Position) string {
	m.mu.RLock()
	id := m.mu.clusterAt(last.Index)
	m.mu.RUnlock()
	return batchID(id, ref, first, last)
}

func batchID(cluster [16]byte, ref delivery.EmitterRef, first, last event.Position) string {
	id := hashID("penstock compaction 1", cluster[:], ref.ChannelIndex, ref.EmitterIndex,
		first.Index, uint64(first.Ordinal), last.Index, uint64(last.Ordinal))
	return hex.EncodeToString(id[:])
}

func hashID(tag string, more []byte, nums ...uint64) [16]byte {
	b := append([]byte(tag), more...)
	for _, n := range nums {
		b = binary.LittleEndian.AppendUint64(b, n)
	}
	h := sha256.Sum256(b)
	return [16]byte(h[:16])
}

// LetterLookup is the result of FindLetter. If neither Open nor Closed is set, the id is unknown or was
// closed too long ago.
type LetterLookup struct {
	Open   bool
	Letter DeadLetter // if Open
	Closed bool
	Result delivery.Kind // if Closed: Replayed or Discarded
	At     int64         // if Closed: the stamp
	// If Closed, these fields identify the delivery.
	delivery.EmitterRef
	Seq      uint64
	Position event.Position
}

// FindLetter looks up a dead letter by id, for example after a replay with an unknown outcome.
func (m *Machine) FindLetter(id string) LetterLookup {
	key, ok := parseLetterID(id)
	if !ok {
		return LetterLookup{}
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	if ref, ok := m.mu.open[key]; ok {
		l, ok := m.mu.deadLetterOf(ref.e, ref.seq)
		return LetterLookup{Open: ok, Letter: l}
	}
	if l := m.mu.closedLetters.byID[key]; l != nil {
		return LetterLookup{
			Closed: true, Result: l.kind, At: l.stamp, EmitterRef: l.ref, Seq: l.seq,
			Position: l.position,
		}
	}
	return LetterLookup{}
}

// parseLetterID rejects upper-case digits, because a second spelling of an id could cause a second replay.
func parseLetterID(id string) (key [16]byte, ok bool) {
	if len(id) != 2*len(key) {
		return key, false
	}
	_, err := hex.Decode(key[:], []byte(id))
	return key, err == nil && hex.EncodeToString(key[:]) == id
}

// LetterCursor is a pagination cursor. Dead letters are ordered by its fields.
type LetterCursor struct{ ChannelIndex, EmitterIndex, Seq uint64 }

// LetterQuery selects open dead letters. Empty filters match all of them. StateParked and StateRetrying
// select stuck batches instead.
type LetterQuery struct {
	Channel, Emitter, State string
	After                   LetterCursor
	Limit                   int // 0 = 100
	// Replayable selects only letters fit for a scheduled replay: dead, and below max_retries. An
	// emitter has none while a job reads its dead letters.
	Replayable bool
}

// DeadLetterPage returns up to q.Limit open dead letters after the cursor, the next cursor, and whether more
// follow. It does not scan the letters of earlier pages.
func (m *Machine) DeadLetterPage(q LetterQuery) (page []DeadLetter, next LetterCursor, more bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if q.Limit <= 0 {
		q.Limit = 100
	}
	next = q.After
	for _, c := range m.mu.order { // by creation index
		if (q.Channel != "" && c.spec.Name != q.Channel) || c.index < q.After.ChannelIndex {
			continue
		}
		for _, e := range c.byIndex() {
			if q.Emitter != "" && e.name != q.Emitter || q.Replayable && m.mu.jobs.overLetters(e.ref()) != nil {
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
			for l := range e.openLetters(q, after) {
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

// openLetters iterates over the emitter's matching open letters with Seq > after.
func (e *emitter) openLetters(q LetterQuery, after uint64) func(func(DeadLetter) bool) {
	if q.State == StateParked || q.State == StateRetrying {
		return e.stuckLetters(q.State, after)
	}
	return func(yield func(DeadLetter) bool) {
		for _, d := range e.letters[max(e.lettersAt(after)-1, 0):] {
			if (q.State != "" && q.State != d.state()) || (q.Replayable && d.poison) {
				continue
			}
			for i := range d.letters {
				seq := d.first + uint64(i)
				if d.letters[i].closed || seq <= after {
					continue
				}
				if q.Replayable && e.spec.DeadLetter.Exhausted(d.letters[i].replays) {
					continue
				}
				if !yield(e.deadLetter(d, i)) {
					return
				}
			}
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
	for _, c := range m.mu.order {
		for _, e := range c.emitters {
			if e.dead+e.poison == 0 {
				continue
			}
			t := LetterTotals{
				Channel: c.spec.Name, Emitter: e.name, EmitterRef: e.ref(), Dead: e.dead, Poison: e.poison,
				Claimed: len(e.claims),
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

// DeadLetters is DeadLetterPage without a limit. An empty filter matches everything.
func (m *Machine) DeadLetters(channel, emitter, state string) []DeadLetter {
	all, _, _ := m.DeadLetterPage(LetterQuery{Channel: channel, Emitter: emitter, State: state, Limit: math.MaxInt})
	return all
}
