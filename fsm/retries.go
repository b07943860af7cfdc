package fsm

import (
	"maps"
	"slices"

	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

// retry is a RetryInfo with its row key.
type retry struct {
	RetryInfo
	row string
	id  [16]byte // follows from Head; see stuck.go

	// selectedBy is the creation index of the last job that had selected the batch when it failed again, or 0. A failure changes
	// the batch's state and cause, so after a restart the job would not recognize it, and would end without it.
	selectedBy uint64
}

// RetryInfo summarises the attempts at a batch that is not fully resolved.
type RetryInfo struct {
	Attempts                uint32
	FirstFailed, LastFailed int64 // unix nanoseconds, of attempts; 0 = none failed
	Class                   delivery.Class
	Cause                   delivery.Cause
	Status                  uint16
	Reason                  string
	Fingerprint             delivery.Fingerprint // only of a stuck batch, and only from feature level 2
	Attempted               bool                 // at-most-once: the only attempt was allowed, so it may have been made
	Paused                  int64                // nanoseconds since FirstFailed for which the emitter was paused, or its spec parked the batch
	command.Wait                                 // after the last attempt
}

func (e *emitter) addRetry(first uint64, t *retry) {
	e.retries[first] = t
	e.retryOrder.Store(nil)
}

// removeRetry keeps the sorted keys until half of them are stale, so that a replay doesn't cause a sort for each batch it finishes.
func (e *emitter) removeRetry(first uint64) {
	delete(e.retries, first)
	if order := e.retryOrder.Load(); order != nil && len(e.retries) <= len(*order)/2 {
		e.retryOrder.Store(nil)
	}
}

// retriesInOrder returns the ascending keys of e.retries, which may include some that have been removed. The read lock is enough.
func (e *emitter) retriesInOrder() []uint64 {
	if order := e.retryOrder.Load(); order != nil {
		return *order
	}

	order := slices.Sorted(maps.Keys(e.retries))
	e.retryOrder.Store(&order)
	return order
}

// noteAttempt updates the retry state of the batch containing o.First.
func (s *state) noteAttempt(e *emitter, o *command.Outcome) {
	found, ok := e.batches.find(o.First)
	if !ok || e.hasAll(o.First, o.Last) {
		return
	}

	t := e.retries[found.First]
	if t == nil {
		t = &retry{row: rowKey(tableRetry, e.ch.index, e.index, found.First)}
		e.addRetry(found.First, t)
	}
	s.markDirty(t.row)

	if o.Kind == delivery.Attempted {
		t.Attempted = true
		return
	}
	if o.At <= t.LastFailed {
		return // a retried proposal: every new report has a later time
	}

	if j := s.jobs.using(e.ref()); j != nil && j.Parked && e.stuckState(t) == StateParked {
		if d, _ := e.stuckLetter(o.First); j.SelectsLetter(&d) {
			t.selectedBy = j.index
		}
	}

	// The owner excuses the same time, and reports the excused attempt itself (emit/attempt.go).
	if s.feature >= secondLevel && t.Parked && t.Cause.InSpec() {
		t.Paused = min(t.Paused+o.At-t.LastFailed, o.At-t.FirstFailed)
	}

	t.Attempts += o.Attempts
	if t.FirstFailed == 0 || o.At < t.FirstFailed {
		t.FirstFailed = o.At
	}
	t.LastFailed = max(t.LastFailed, o.At)
	t.Class, t.Status, t.Reason = o.Class, o.Status, o.Reason
	t.Cause = o.Cause
	s.setWait(e, t, o.Wait)

	t.Fingerprint = 0
	if s.feature >= secondLevel && !o.Wait.Head.IsZero() {
		t.Fingerprint = o.Fingerprint
	}
	if t.Fingerprint == 0 {
		t.selectedBy = 0 // The row has no place for it.
	}
}

// attemptsOf returns the total attempts at the outcome's batch, including those in o.
func (e *emitter) attemptsOf(o *command.Outcome) (attempts uint32) {
	found, ok := e.batches.find(o.First)
	if !ok {
		found = Batch{o.First, o.Last}
	}

	attempts = o.Attempts
	if t := e.retries[found.First]; t != nil {
		attempts += t.Attempts
	}
	return attempts
}

// appendRetry encodes the failed attempts of a batch.
//
//	key    channel, emitter, first seq
//	value  attempts n, first failed z, last failed z, class n, status n, reason s, attempted b; if any of the rest is set:
//	       paused z, command.Wait; with a fingerprint: cause 1, fingerprint n, and if set: selected by n;
//	       without one, if set: cause 1
func appendRetry(dst []byte, e *emitter, id rowID) ([]byte, bool) {
	t := e.retries[id.nums[2]]
	if t == nil {
		return dst, false
	}

	dst = wire.AppendInt(wire.AppendInt(wire.AppendUint(dst, uint64(t.Attempts)), t.FirstFailed), t.LastFailed)
	dst = wire.AppendUint(append(dst, byte(t.Class)), uint64(t.Status))
	dst = wire.AppendBool(wire.AppendString(dst, t.Reason), t.Attempted)

	if t.Paused != 0 || t.Wait != (command.Wait{}) || t.Cause != delivery.CauseOther {
		dst = t.Wait.Append(wire.AppendInt(dst, t.Paused))
	}
	if t.Cause != delivery.CauseOther || t.Fingerprint != 0 {
		dst = append(dst, byte(t.Cause))
	}
	if t.Fingerprint != 0 {
		dst = wire.AppendUint(dst, uint64(t.Fingerprint))
	}
	if t.selectedBy != 0 {
		dst = wire.AppendUint(dst, t.selectedBy)
	}
	return dst, true
}

func readRetry(_ *state, e *emitter, id rowID, r *wire.Reader) {
	t := &retry{
		row: id.row,
		RetryInfo: RetryInfo{
			Attempts:    r.Uint32(),
			FirstFailed: r.Int(),
			LastFailed:  r.Int(),
			Class:       delivery.Class(r.Byte()),
			Status:      uint16(r.Uint32()),
			Reason:      r.String(delivery.MaxReason),
			Attempted:   r.Bool(),
		},
	}

	if r.Len() > 0 {
		t.Paused = r.Int()
		t.Wait = command.ReadWait(r)
	}
	switch {
	case r.Len() == 1:
		t.Cause = command.ReadCause(r)
	case r.Len() > 1:
		t.Cause = delivery.Cause(r.Byte())
		t.Fingerprint = delivery.Fingerprint(r.Uint32())
		if !t.Cause.Known() || t.Fingerprint == 0 || t.Head.IsZero() {
			r.Fail("cause %d with fingerprint %s", t.Cause, t.Fingerprint)
		}
	}
	if r.Len() > 0 {
		if t.selectedBy = r.Uint(); t.selectedBy == 0 {
			r.Fail("selected by no job")
		}
	}

	e.addRetry(id.nums[2], t)
}

func markRetriesDirty(s *state, e *emitter, _ table) {
	for _, t := range e.retries {
		s.markDirty(t.row)
	}
}

// AttemptedEvents counts the pending events of an emitter that have had an attempt, which includes a queue's leases.
func (m *Machine) AttemptedEvents(ref delivery.EmitterRef) (events uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil {
		return 0
	}

	for first, t := range e.retries {
		if b, ok := e.batches.find(first); ok && (t.Attempts > 0 || t.Attempted) {
			events += uint64(e.pendingIn(b))
		}
	}
	return events
}

// Retry returns the retry state of the batch containing first.
func (m *Machine) Retry(ref delivery.EmitterRef, first uint64) (RetryInfo, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil || len(e.retries) == 0 {
		return RetryInfo{}, false
	}

	found, ok := e.batches.find(first)
	if !ok {
		return RetryInfo{}, false
	}

	t := e.retries[found.First]
	if t == nil {
		return RetryInfo{}, false
	}
	return t.RetryInfo, true
}
