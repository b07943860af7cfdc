package emit

import (
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"penstock/emit/target"
	"penstock/event"
	"penstock/internal/delivery"
)

// trackedBatch is a batch, or its poison part, from the read until its final outcome is committed. The loop goroutine
// owns it.
type trackedBatch struct {
	id          string
	first, last uint64 // of the whole batch
	seed        uint64
	accepted    int64 // of its first event
	dueAt       int64 // the end of its delay, or 0
	expiry      batchExpiry
	phase       batchPhase

	// deliveries is nil while the payload is dropped. Otherwise its size, bytes, counts in memory.loaded.
	deliveries []Delivery
	bytes      int
	droppable  bool            // see memory.allowDrop
	charged    int             // the memory of its running attempt
	chargedTo  *attemptAccount // nil without one

	key     uint64   // see commonKey
	keys    []uint64 // its lanes; nil if it has none
	blocked int      // number of lanes in which it is not at the head

	attempts                uint32        // total, by all owners
	unreported              uint32        // attempts not yet reported
	due                     time.Time     // local clock; zero is now
	firstFailed, lastFailed time.Time     // cluster clock
	paused                  time.Duration // of the emitter, since firstFailed
	history                 []delivery.Attempt
	operator                chan<- ReplayStatus // set while an operator waits for its attempt

	pushed pushRecord // stays zero in a queue
}

// batchPhase says whether a batch has a slot, and for what.
//
//	            ┌────────────────────── the attempt ends ────────────────┐
//	            v       ┌─ a first attempt, or an operator's ─> sending ─┤
//	read ──> waiting ───┼─ a retry in its turn ──────────────> retrying ─┘
//	          │ ^       └─ its TTL in an outage ─────────────> givingUp ─┐
//	          │ └──── its payload cannot be loaded ──────────────────────┤
//	          ├──> expiring ─────────────────────────────────────────────┤
//	          └──> finished <────────────────────────────────────────────┘
//
// A batch finishes when its final outcome is committed, or when it turns out to be resolved elsewhere. Of a join, only the
// leader has a slot. The batch of a queue goes straight from waiting to finished, and its message has the states between.
type batchPhase uint8

const (
	phaseWaiting  batchPhase = iota // for its lanes, its time, a slot, or the commit of its outcome
	phaseSending                    // under at-most-once, also while its announcement is committed
	phaseRetrying                   // counts in slots.retries
	phaseGivingUp                   // without an attempt; it has a slot only until its payload is loaded
	phaseExpiring                   // from phaseWaiting, until its discard is committed
	phaseFinished
)

// pushRecord is what push remembers about the attempts at a batch.
type pushRecord struct {
	// These flags record facts about earlier attempts. They are independent of each other and of the batch's phase.
	failedHere bool // an attempt failed in this Run
	limited    bool // the last attempt was rate-limited
	alone      bool // it has led a join that failed, or would fail any join
	announced  bool // at-most-once: the log has the announcement of the only attempt

	fingerprint delivery.Fingerprint // of its last failure, if it is stuck; the history may lack that response

	// parkedBySpec is set while its last failure is a mistake in the spec that has parked it. excused counts the earlier ones.
	parkedBySpec bool
	excused      uint32

	// obstacle, if set, is what every attempt of this Run fails with, before it reaches the sink.
	obstacle *Obstacle

	// heldAfter is the batch's last failure while only an operator may send it again (held.go), and nil otherwise.
	heldAfter *delivery.Attempt
	// mustGiveUp means that the held batch isn't parked, so it waits for giveUpRejected and not for an operator.
	mustGiveUp bool
	// release is set while a job waits for its next attempt (release.go).
	release *release

	origin     origin        // of its first attempt
	permit     target.Permit // of its latest attempt
	joined     bool          // it is a member of a running join
	joinResult *target.Sent  // its response from a join, until the earlier batches have left its lanes
	partOf     *division     // nil for a whole batch
}

// waitsSince returns the time from which the batch's age is measured.
func (batch *trackedBatch) waitsSince() time.Time {
	return time.Unix(0, max(batch.accepted, batch.dueAt))
}

func (batch *trackedBatch) tried(class delivery.Class) Tried {
	return Tried{
		Attempts:    batch.attempts - batch.pushed.excused,
		FirstFailed: batch.firstFailed,
		LastFailed:  batch.lastFailed,
		Class:       class,
		Paused:      batch.paused,
	}
}

// ContiguousRange is a range of sequence numbers without a gap, with its deliveries.
type ContiguousRange struct {
	First, Last uint64
	deliveries  []Delivery
}

func (s ContiguousRange) positions() []event.Position {
	out := make([]event.Position, len(s.deliveries))
	for i := range s.deliveries {
		out[i] = s.deliveries[i].Position
	}
	return out
}

// ContiguousRanges splits deliveries where a sequence number is missing.
func ContiguousRanges(deliveries []Delivery) []ContiguousRange {
	var out []ContiguousRange
	from := 0
	for i := range deliveries {
		if last := deliveries[i].Seq; i+1 == len(deliveries) || deliveries[i+1].Seq != last+1 {
			out = append(out, ContiguousRange{First: deliveries[from].Seq, Last: last, deliveries: deliveries[from : i+1]})
			from = i + 1
		}
	}
	return out
}

// detach returns a copy of the deliveries that does not keep the rest of their batch alive.
func detach(deliveries []Delivery) []Delivery {
	deliveries = slices.Clone(deliveries)
	for i := range deliveries {
		deliveries[i].Event = deliveries[i].Event.Clone()
	}
	return deliveries
}

func unsendable(d *Delivery) bool { return d.Poison || d.Foreign }

// split separates the unsendable deliveries from the others, preserving order. Without any it does not copy.
func split(deliveries []Delivery) (good, bad []Delivery) {
	for i := range deliveries {
		if unsendable(&deliveries[i]) {
			bad = append(bad, deliveries[i])
		}
	}

	if len(bad) == 0 {
		return deliveries, nil
	}

	for i := range deliveries {
		if !unsendable(&deliveries[i]) {
			good = append(good, deliveries[i])
		}
	}
	return detach(good), detach(bad)
}

// byReason groups unsendable deliveries by their reason, preserving order.
func byReason(poison []Delivery) (groups [][]Delivery) {
	for _, d := range poison {
		i := slices.IndexFunc(groups, func(g []Delivery) bool { return g[0].Reason == d.Reason })
		if i < 0 {
			i = len(groups)
			groups = append(groups, nil)
		}
		groups[i] = append(groups[i], d)
	}
	return groups
}

// OneLine sanitises a reason: valid UTF-8, no control characters, at most MaxReason bytes.
func OneLine(s string) string {
	s = strings.Map(func(r rune) rune {
		if r < 0x20 || r == 0x7f {
			return ' '
		}
		return r
	}, strings.ToValidUTF8(s, "�"))

	if len(s) <= delivery.MaxReason {
		return s
	}

	cut := delivery.MaxReason - len("…")
	for cut > 0 && !utf8.RuneStart(s[cut]) {
		cut--
	}
	return s[:cut] + "…"
}
