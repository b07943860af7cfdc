package target

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"penstock/emit/sink"
	"penstock/event"
	"penstock/internal/delivery"
)

// The limits of Recent. A record has 136 bytes, and at most 384 more for its reason and its two bitmaps. So a node
// holds 9 MiB of attempts that succeeded, and never more than 33 MiB.
const (
	recordsPerBlock  = 8
	blocksPerNode    = 65_536 / recordsPerBlock
	blocksPerEmitter = 16_384 / recordsPerBlock
	reasonKept       = 128  // bytes
	bitmapEvents     = 1024 // how far a bitmap reaches into its batch
)

// Attempt is a finished attempt, as Recent remembers it. It contains no text from the destination.
type Attempt struct {
	At       time.Time      `json:"at"` // its start, by the cluster's time
	Took     time.Duration  `json:"took"`
	Position event.Position `json:"position"` // of its first event
	Events   int            `json:"events"`
	Class    delivery.Class `json:"class,omitempty"` // ClassNone if it was delivered
	Status   int            `json:"status,omitempty"`
	Reason   string         `json:"reason,omitempty"`
	Replay   bool           `json:"replay,omitempty"`
	Deferred *sink.Deferral `json:"deferred,omitempty"`

	// These are the values of the response's sink.Content.
	MediaType    string `json:"media_type,omitempty"`
	Bytes        uint32 `json:"bytes,omitempty"`
	BytesAtLeast bool   `json:"bytes_at_least,omitempty"`
}

// Totals count the attempts of one emitter on this node. They only rise, until Recent forgets the emitter.
type Totals struct {
	Attempts, Failed uint64
	Took             time.Duration
}

// Since returns the attempts since an earlier reading. If the counts have been reset in the meantime, it returns t.
func (t Totals) Since(before Totals) Totals {
	if t.Attempts < before.Attempts || t.Failed < before.Failed || t.Took < before.Took {
		return t
	}
	return Totals{t.Attempts - before.Attempts, t.Failed - before.Failed, t.Took - before.Took}
}

// Recent remembers the latest attempts of all emitters of a node, in memory. An emitter without attempts costs nothing.
// Once the node's limit is reached, an emitter loses attempts to others only while it has more than an equal quota. So
// a busy one cannot push out those of a quiet one.
//
// It is safe for concurrent use. A nil Recent remembers nothing.
type Recent struct {
	// Observe, if set before the first attempt, is called after each one, from the goroutine that made it. It must not
	// retain the batch, which has at least one delivery.
	Observe func(delivery.EmitterRef, *sink.Batch, Attempt)

	now func() time.Time

	mu     sync.Mutex
	logs   map[delivery.EmitterRef]*attemptLog
	blocks int // in all logs
}

// NewRecent returns an empty Recent. now is the cluster's clock.
func NewRecent(now func() time.Time) *Recent {
	return &Recent{now: now, logs: map[delivery.EmitterRef]*attemptLog{}}
}

// attemptLog has the records of one emitter, oldest first. It has at least one block, and only the last has free space.
type attemptLog struct {
	blocks [][]record
	totals Totals
}

type record struct {
	at          int64
	took        time.Duration
	position    event.Position
	first, last uint64 // the lowest and the highest sequence number
	members     bitmap // nil if the attempt had all events from first to last
	failed      bitmap // nil if its result holds for all members
	reason      string
	deferred    *sink.Deferral
	content     sink.Content
	events      uint32
	status      uint16
	class       delivery.Class
	replay      bool
}

// bitmap is a set of offsets from a record's first event. It ignores offsets of bitmapEvents or more.
type bitmap []byte

func newBitmap(span uint64) bitmap { return make(bitmap, min(span, bitmapEvents-1)/8+1) }

func (b bitmap) reaches(i uint64) bool { return i/8 < uint64(len(b)) }
func (b bitmap) has(i uint64) bool     { return b.reaches(i) && b[i/8]&(1<<(i%8)) != 0 }

func (b bitmap) add(i uint64) {
	if b.reaches(i) {
		b[i/8] |= 1 << (i % 8)
	}
}

func newRecord(b *sink.Batch, result *sink.Result) record {
	head := &b.Deliveries[0]
	r := record{
		position: head.Position,
		first:    head.Seq,
		last:     head.Seq,
		events:   uint32(len(b.Deliveries)),
		status:   uint16(result.Status),
		content:  result.Content,
		deferred: result.Deferred,
	}
	for i := range b.Deliveries {
		r.first = min(r.first, b.Deliveries[i].Seq)
		r.last = max(r.last, b.Deliveries[i].Seq)
	}

	if span := r.last - r.first; span >= uint64(len(b.Deliveries)) {
		r.members = newBitmap(span)
		for i := range b.Deliveries {
			r.members.add(b.Deliveries[i].Seq - r.first)
		}
	}

	if result.OK {
		return r
	}

	r.class = result.Class
	r.reason = strings.Clone(strings.ToValidUTF8(result.Reason[:min(len(result.Reason), reasonKept)], ""))
	if result.Failures != nil {
		r.failed = newBitmap(r.last - r.first)
		for seq := range result.Failures {
			r.failed.add(seq - r.first)
		}
	}
	return r
}

func (r *record) attempt() Attempt {
	return Attempt{
		At:       time.Unix(0, r.at).UTC(),
		Took:     r.took,
		Position: r.position,
		Events:   int(r.events),
		Class:    r.class,
		Status:   int(r.status),
		Reason:   r.reason,
		Replay:   r.replay,
		Deferred: r.deferred,

		MediaType:    r.content.MediaType(),
		Bytes:        r.content.Bytes,
		BytesAtLeast: r.content.AtLeast,
	}
}

// attemptAt returns the attempt with the result of one event. ok is false unless the record knows that result.
func (r *record) attemptAt(seq uint64) (a Attempt, ok bool) {
	if seq < r.first || seq > r.last {
		return Attempt{}, false
	}

	i := seq - r.first
	isMember := r.members == nil || r.members.has(i)
	resultKnown := r.failed == nil || r.failed.reaches(i)
	if !isMember || !resultKnown {
		return Attempt{}, false
	}

	a = r.attempt()
	if r.failed != nil && !r.failed.has(i) {
		a.Class = delivery.ClassNone
		a.Reason = ""
	}
	return a, true
}

// add remembers an attempt that has just ended. A failed result must have a class.
func (h *Recent) add(ref delivery.EmitterRef, b *sink.Batch, result *sink.Result, took time.Duration, replay bool) {
	if h == nil || len(b.Deliveries) == 0 {
		return
	}
	r := newRecord(b, result)
	r.at = h.now().Add(-took).UnixNano()
	r.took = took
	r.replay = replay

	if h.Observe != nil {
		attempt := r.attempt()
		attempt.Reason = result.Reason // The record has only its start.
		h.Observe(ref, b, attempt)
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	l := h.logs[ref]
	if l == nil {
		l = new(attemptLog)
		h.logs[ref] = l
	}

	if len(l.blocks) == 0 || len(l.blocks[len(l.blocks)-1]) == recordsPerBlock {
		block := h.emptyBlock(l)
		l.blocks = append(l.blocks, block)
	}
	last := &l.blocks[len(l.blocks)-1]
	*last = append(*last, r)

	l.totals.Attempts++
	l.totals.Took += took
	if !result.OK {
		l.totals.Failed++
	}
}

// emptyBlock returns a block for l: a new one, its own oldest, or the oldest of a log that is above its quota.
func (h *Recent) emptyBlock(l *attemptLog) []record {
	if h.blocks < blocksPerNode && len(l.blocks) < blocksPerEmitter {
		h.blocks++
		return make([]record, 0, recordsPerBlock)
	}

	quota := blocksPerNode / len(h.logs) // 0 if there are more logs than blocks
	if len(l.blocks) < min(max(quota, 1), blocksPerEmitter) {
		for ref, other := range h.logs {
			if len(other.blocks) <= quota {
				continue
			}
			if len(other.blocks) == 1 {
				delete(h.logs, ref)
			}
			return other.dropOldest()
		}
	}
	return l.dropOldest()
}

// dropOldest returns the oldest block, empty.
func (l *attemptLog) dropOldest() []record {
	block := l.blocks[0]
	l.blocks[0] = nil
	l.blocks = l.blocks[1:]
	if cap(l.blocks) > 4*(len(l.blocks)+1) { // a log that has shrunk must not keep its long list
		l.blocks = slices.Clone(l.blocks)
	}

	clear(block)
	return block[:0]
}

// Latest returns up to limit attempts of an emitter, most recently finished first. If seq is not 0, it returns only the
// attempts at that event, with the event's own result. When only part of a batch was sent or failed, results are known for
// just its first 1,024 events.
func (h *Recent) Latest(ref delivery.EmitterRef, seq uint64, limit int) []Attempt {
	return h.latest(ref, limit, func(r *record) (Attempt, bool) {
		if seq == 0 {
			return r.attempt(), true
		}
		return r.attemptAt(seq)
	})
}

// LatestFailures returns at most limit failed attempts of an emitter, newest first.
func (h *Recent) LatestFailures(ref delivery.EmitterRef, limit int) []Attempt {
	return h.latest(ref, limit, func(r *record) (Attempt, bool) {
		return r.attempt(), r.class != delivery.ClassNone
	})
}

// latest returns up to limit of the emitter's attempts that pick selects, newest first.
func (h *Recent) latest(ref delivery.EmitterRef, limit int, pick func(*record) (Attempt, bool)) (all []Attempt) {
	if h == nil {
		return nil
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	l := h.logs[ref]
	if l == nil {
		return nil
	}

	for _, block := range slices.Backward(l.blocks) {
		for i := len(block) - 1; i >= 0; i-- {
			if len(all) == limit {
				return all
			}
			if a, ok := pick(&block[i]); ok {
				all = append(all, a)
			}
		}
	}
	return all
}

// Totals returns the counts of an emitter. They include the attempts that Latest no longer has.
func (h *Recent) Totals(ref delivery.EmitterRef) Totals {
	if h == nil {
		return Totals{}
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	if l := h.logs[ref]; l != nil {
		return l.totals
	}
	return Totals{}
}

// Retain forgets the emitters that no longer exist. It calls exists without its lock.
func (h *Recent) Retain(exists func(delivery.EmitterRef) bool) {
	if h == nil {
		return
	}

	h.mu.Lock()
	refs := slices.Collect(maps.Keys(h.logs))
	h.mu.Unlock()
	removed := slices.DeleteFunc(refs, exists)

	h.mu.Lock()
	defer h.mu.Unlock()
	for _, ref := range removed {
		if l := h.logs[ref]; l != nil {
			h.blocks -= len(l.blocks)
			delete(h.logs, ref)
		}
	}
}
