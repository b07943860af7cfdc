package emit

import (
	"time"

	"penstock/emit/budget"
	"penstock/emit/target"
)

// memory counts the payloads, attempts and histories of a Run against the node's budget, and drops what can be read again.
// capacity.go does the same for tracked batches.
//
//	read ──> cached ─── charge ──> in an attempt ── release ──> resolved, or cached again
//	           │                        ^
//	           └──> dropped ─── charge ─┘  (the attempt reads it again)
//
// The accounts may lag behind the counts during one pass of the loop. settle ends each pass.
type memory struct {
	limit      int // Config.MemoryBytes
	loaded     int // bytes of payload in memory
	attempting int // the part of loaded that attempts are using
	reloading  int // payload that is being read again for an attempt
	readingDue int // payload that is being read again at the end of its delay
	remembered int // histories of attempts

	cache, histories  *budget.Account
	attempts, hanging attemptAccount
	granted           chan struct{} // signals the end of a wait in acquire
	denied            bool          // the latest call of acquire returned false

	newlyCached []*trackedBatch // since the last settle
	lastLoaded  int             // the size of the latest payload
	uncached    bool            // waiting payloads were dropped in the last second, and further ones will be too
}

// attemptAccount is what the running attempts of a Run hold of one pool.
type attemptAccount struct {
	*budget.Account
	used  int  // bytes charged to running attempts; the pool only knows the total that the Account was last given
	waits bool // in this pass of the loop, the pool has put the account in line
}

const (
	// attemptOverhead is the memory of an attempt besides its payload: a connection with its buffers and goroutines.
	attemptOverhead = 32 << 10
	// furtherAttempts is the percentage of a pool that is open to Runs that already have an attempt.
	furtherAttempts = 75
	// borrowedAttempts is the percentage of the healthy destinations' pool that is open to those that sometimes hang.
	borrowedAttempts = 25
	// uncachedAhead is the payload that a Run reads ahead while it cannot keep any.
	uncachedAhead = 256 << 10
)

func newMemory(limit int, b *budget.Budget) memory {
	granted := make(chan struct{}, 1)
	return memory{
		limit:     limit,
		cache:     b.Cached.Open(nil),
		histories: b.Histories.Open(nil),
		attempts:  attemptAccount{Account: b.Attempts.Open(granted)},
		hanging:   attemptAccount{Account: b.Hanging.Open(granted)},
		granted:   granted,
	}
}

// close gives everything back to the budget.
func (m *memory) close() {
	m.cache.Set(0)
	m.histories.Set(0)
	m.attempts.Set(0)
	m.hanging.Set(0)
}

// fits reports whether n more bytes of payload stay within the Run's own limit.
func (m *memory) fits(n int) bool { return m.loaded+m.reloading+n <= m.limit }

func (m *memory) full() bool { return !m.fits(1) }

// cached returns the payload that is not part of an attempt.
func (m *memory) cached() int { return m.loaded - m.attempting + m.readingDue }

// enoughAhead reports whether the given number of waiting batches is enough, because further payloads would only be dropped.
func (m *memory) enoughAhead(batches int) bool {
	return m.uncached && batches*m.lastLoaded >= uncachedAhead
}

// load gives the batch its payload, unless it has one. The payload stays until unload or allowDrop.
func (m *memory) load(batch *trackedBatch, deliveries []Delivery) {
	batch.droppable = false
	if batch.deliveries == nil {
		batch.deliveries = deliveries
		batch.bytes = weight(deliveries)
		m.loaded += batch.bytes
		m.lastLoaded = batch.bytes
	}
}

func (m *memory) unload(batch *trackedBatch) {
	if batch.deliveries != nil {
		m.loaded -= batch.bytes
		batch.deliveries = nil
	}
}

// allowDrop notes that the batch does not need its payload before its next attempt.
func (m *memory) allowDrop(batch *trackedBatch) {
	if batch.deliveries != nil && !batch.droppable {
		batch.droppable = true
		m.newlyCached = append(m.newlyCached, batch)
	}
}

// shed is allowDrop for a batch that may wait for long. Such batches leave half of the Run's limit to the others.
func (m *memory) shed(batch *trackedBatch) {
	if m.loaded > m.limit/2 {
		m.unload(batch)
	}
	m.allowDrop(batch)
}

// drop unloads those of the batches that allow it.
func (m *memory) drop(batches []*trackedBatch) {
	m.uncached = true
	for _, batch := range batches {
		if batch.droppable {
			m.unload(batch)
		}
	}
}

// acquire asks the budget for an attempt at the batch, and returns the account that has been granted the memory. The grant
// lapses at the end of this pass unless it is passed to charge. If there is no memory, acquire returns false, and the end of
// a running attempt or a signal on granted wakes the loop.
func (m *memory) acquire(batch *trackedBatch, hanging target.Hanging) (account *attemptAccount, ok bool) {
	need := attemptOverhead + batch.bytesInAttempt()

	// A destination that may be healthy need not wait behind dead ones while the healthy ones have memory to spare.
	if hanging == target.HangsSometimes && m.attempts.Grow(m.attempts.used+need, borrowedAttempts) {
		m.denied = false
		return &m.attempts, true
	}

	account = &m.hanging
	if hanging == target.HangsRarely {
		account = &m.attempts
	}

	if account.used > 0 {
		ok = account.Grow(account.used+need, furtherAttempts)
	} else {
		ok = account.Acquire(need)
		account.waits = !ok
	}
	m.denied = !ok
	return account, ok
}

// bytesInAttempt includes the copy into which a sink encodes several events.
func (batch *trackedBatch) bytesInAttempt() int {
	if batch.last > batch.first {
		return 2 * batch.bytes
	}
	return batch.bytes
}

// charge counts the batch as part of an attempt, until release. The account must come from acquire, and a batch that needs a
// slot must already have it.
func (m *memory) charge(batch *trackedBatch, account *attemptAccount) {
	batch.droppable = false
	if batch.deliveries == nil {
		m.reloading += batch.bytes
	} else {
		m.attempting += batch.bytes
	}

	// The further members of a join have no slot, and share the connection of their leader.
	batch.charged = batch.bytesInAttempt()
	if batch.phase != phaseWaiting {
		batch.charged += attemptOverhead
	}
	batch.chargedTo = account
	account.used += batch.charged
}

// release undoes charge at the end of an attempt, and does nothing for a batch that is not charged. The payload must not have
// been loaded or unloaded in between, because its presence tells which counter charge has added it to.
func (m *memory) release(batch *trackedBatch) {
	account := batch.chargedTo
	if account == nil {
		return
	}

	// The payload no longer belongs to an attempt. If it is loaded, it counts as cached again.
	if batch.deliveries == nil {
		m.reloading -= batch.bytes
	} else {
		m.attempting -= batch.bytes
	}
	m.allowDrop(batch)

	// Tell the node's pool the new total now instead of in settle, so that waiting Runs get the memory before this one's
	// next attempt.
	batch.chargedTo = nil
	account.used -= batch.charged
	account.Set(account.used)
}

// settle brings the accounts up to date, and drops the newly cached payloads if the budget has no room for them.
func (m *memory) settle() {
	if !m.cache.Grow(m.cached(), 100) {
		m.drop(m.newlyCached)
	}
	clear(m.newlyCached)
	m.newlyCached = m.newlyCached[:0]

	m.cache.Set(m.cached())
	m.histories.Set(m.remembered)
	for _, a := range [...]*attemptAccount{&m.attempts, &m.hanging} {
		if !a.waits {
			a.Set(a.used)
		}
		a.waits = false
	}
}

// acquireMemory returns the account to charge for an attempt at the batch, or false if the attempt has to wait. Call it
// only for a batch that is about to start, because even a failed call may take a place in line (see memory.acquire).
//
// A reload must also fit the Run's own limit, of which retries leave a quarter to new events. Any size fits that limit if
// nothing else is in flight or waiting for the volume.
func (r *runner) acquireMemory(batch *trackedBatch) (*attemptAccount, bool) {
	need := batch.bytes
	if batch.attempts > 0 && r.slots.retries > 0 {
		need += r.memory.limit / 4
	}
	others := r.slots.used + r.unwritten()
	if batch.deliveries == nil && others > 0 && !r.memory.fits(need) {
		return nil, false
	}

	return r.memory.acquire(batch, r.deps.Target.Hanging())
}

func (r *runner) charge(batch *trackedBatch, account *attemptAccount) {
	r.memory.charge(batch, account)
}

func (r *runner) shed(batch *trackedBatch) { r.memory.shed(batch) }

// progressTimeout is how long a Run may go without progress before it counts as unable to send.
const progressTimeout = 5 * time.Second

// progress records when a Run last got rid of an event, by resolving or leasing it.
type progress struct {
	at        time.Time
	busySince time.Time // when the Run last went from no tracked batches to some
}

func (p *progress) isRecent() bool { return time.Since(p.at) < progressTimeout }

func (p *progress) hasStopped() bool {
	return !p.isRecent() && time.Since(p.busySince) >= progressTimeout
}

// releaseMemory frees what a Run holds without using it, so that an emitter that cannot send holds almost nothing.
func (r *runner) releaseMemory() {
	r.memory.uncached = r.waiting > 0 && r.progress.hasStopped()
	if r.memory.uncached && r.memory.cached() > 0 {
		r.memory.drop(r.admitted.all())
	}

	r.attempts.EndIdle()
	r.releaseCapacity()
}

// DeliveryOverhead is the memory of a Delivery besides the bytes of its event.
const DeliveryOverhead = 384

// weight estimates the memory used by the deliveries, in bytes. It includes their growth, so that the limit of a receive
// holds for what the worker gets.
func weight(deliveries []Delivery) int {
	n := 0
	for i := range deliveries {
		e := &deliveries[i].Event
		n += DeliveryOverhead + len(e.Data) + len(e.ID) + len(e.Source) + len(e.Type) + len(e.Subject)
		n += len(e.Time) + len(e.DataContentType) + len(e.DataSchema) + deliveries[i].Growth
		for _, x := range e.Extensions {
			n += 40 + len(x.Name) + len(x.Value)
		}
	}
	return n
}
