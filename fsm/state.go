package fsm

import "penstock/internal/calendar"

// These limits affect the replicated state and must never change.
const (
	maxChannels = 10_000
	maxEmitters = 64
	maxRetired  = 64 // removed emitters whose last ledger a channel remembers

	// MaxOffsets is how many offsets a channel can store, one for each source and partition.
	MaxOffsets = 65_536

	// Window is how far beyond its low-water mark an emitter may report outcomes, in deliveries. It bounds
	// the resolved set, which takes one bit for each (docs/internals/design/retention.md#bounded-memory).
	Window = 1 << 28

	hashInterval = 4096 // log indexes from one PeriodicHash to the next
	hashesKept   = 64   // how many of them the state keeps
	second       = int64(1e9)
)

// state is the result of all applied entries. Only Apply changes it, and every change marks its row.
type state struct {
	tracker

	index, term uint64 // of the last applied entry
	stamp       int64  // of the last applied entry; never goes back
	horizon     uint64 // lowest readable index; never goes down
	created     uint64 // the last creation index given out

	cluster   cluster
	forks     []fork     // one for each restore, ascending
	timelines []timeline // ascending
	feature   uint64
	// upgradeIndex is the entry that raised the level to 2, or 0 if no event came before it.
	upgradeIndex uint64

	channels map[uint64]*channel // by creation index
	names    map[string]*channel
	order    []*channel // by creation index
	byName   []*channel
	active   []*channel // by creation index; see active.go
	sources  sources
	queues   map[string]*emitter // by the queue's name; follows from the rows

	removedNodes []string
	calendar     calendar.Calendar

	rejects       map[uint64]*EntryRejects
	rejectIndexes []uint64 // the keys of rejects, ascending

	audit         audit
	jobs          jobs
	closedLetters closedLetters
	open          map[[16]byte]letterRef // open dead letters by id; follows from the rows

	locations locations // of carried events, over all channels; follows from the rows

	changes []period // oldest first

	newOffsetsGuardedUntil int64 // a stamp, or 0; see offsetguard.go
	heldSince              int64 // a stamp, or 0; see hold.go

	dedupBound uint64     // bytes that the ids of all channels may take
	remembered dedupTotal // follows from the rows
	crowded    []*channel // scratch of fitDedup: channels that exceeded max_keys in this entry

	terms  recentTerms
	hashes []PeriodicHash

	entry     entryState // scratch of applyEntry
	gathering []*emitter // scratch of prepareEmitters
	keySlots  []uint32   // scratch of repeatsKey
	touched   uint64     // keeps the compiler from eliminating dedup.touch

	acceptedBytes uint64 // backs AcceptedBytes; not replicated

	// owners backs OwnersIndex. moved is set if the current entry changed an owner, purged, or began a timeline or a hold. Neither is replicated.
	owners uint64
	moved  bool
}

// entryState is the state shared by the commands of one entry.
type entryState struct {
	index         uint64
	previousStamp int64  // of the entry before
	requests      int    // request commands so far
	ordinal       uint32 // of the next event
	rejects       *EntryRejects
	news          news
}

func newState() *state {
	s := &state{
		tracker:       newTracker(),
		channels:      map[uint64]*channel{},
		names:         map[string]*channel{},
		queues:        map[string]*emitter{},
		rejects:       map[uint64]*EntryRejects{},
		audit:         newAudit(),
		closedLetters: newClosedLetters(),
		open:          map[[16]byte]letterRef{},
		locations:     locations{counts: map[uint64]int{}},
		feature:       firstLevel,
		dedupBound:    DefaultDedupBound,
	}

	for _, row := range metaRows {
		s.markDirty(row)
	}
	s.markDirty(rowDedupBound)
	return s
}

// create returns a new, unique creation index, which is at least the entry's index.
func (s *state) create() uint64 {
	s.created = max(s.entry.index, s.created+1)
	s.markDirty(rowCreated)
	return s.created
}

// advance moves the clock to the next entry's stamp. Once per second of that clock, it expires dedup
// generations and audit intents, and raises the horizon.
func (s *state) advance(stamp int64) {
	before := s.stamp
	s.stamp = max(s.stamp, stamp)
	s.markDirty(rowClock)
	if before/second == s.stamp/second {
		return
	}

	for _, c := range s.order {
		s.expireDedup(c)
	}
	s.expireIntents()
	s.dropIdle()
	s.skipCarriedLetters()
	s.moveHorizon()

	if before/forgetDiscardsEvery != s.stamp/forgetDiscardsEvery {
		s.forgetDiscards()
	}
}
