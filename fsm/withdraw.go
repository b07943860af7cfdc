package fsm

import (
	"slices"

	"penstock/fsm/command"
	"penstock/internal/delivery"
)

// withdraw cancels delayed events, and sees to it that no replay brings them back.
func (s *state) withdraw(w command.Withdraw) command.LettersResult {
	result := s.cancel(w.Cancel)
	if result.Status != command.OK {
		return result
	}
	e := s.emitter(w.EmitterRef)

	foundAny := false
	for i, seq := range w.Seqs {
		if result.States[i] == command.CancelNotPending {
			result.States[i] = s.cancelPoison(e, seq, &w.DedupKey)
		}
		foundAny = foundAny || result.States[i] != command.CancelNotPending
	}

	for _, o := range w.Originals {
		i, named := slices.BinarySearch(w.Seqs, o.Copy)
		if named && result.States[i] == command.CancelDone && e.has(o.Seq) {
			s.cancelPoison(e, o.Seq, &w.DedupKey)
			s.markDiscarded(e, o.Seq, 1)
		}
	}

	if !foundAny && w.DedupKey != [16]byte{} && e.routing.filtered > 0 {
		s.rememberCancelled(e, &w.DedupKey)
	}
	return result
}

// cancelPoison discards a delivery if it is open poison, and returns its state for the result of a Withdraw.
func (s *state) cancelPoison(e *emitter, seq uint64, dedupKey *[16]byte) delivery.LetterState {
	d, _, state := e.openLetter(seq)
	if state != delivery.LetterOpen || !d.poison {
		return command.CancelNotPending
	}
	if e.claims[seq] != nil {
		return command.CancelTooLate
	}

	s.updateLetters(e, &command.Outcome{First: seq, Last: seq, Kind: delivery.Discarded})
	s.dropCarried(e.ch, seq, seq)
	s.markDirty(e.rowProgress)
	if *dedupKey != [16]byte{} {
		s.spoilContent(e.ch, dedupKey)
	}

	// A job takes no claims. It won't begin an attempt at the event any more, but one may be running.
	maySend := func(j *Job) bool {
		return j.EmitterRef == e.ref() && j.Next <= seq && seq <= j.Last && (!j.State.Final() || s.isStopping(j))
	}
	if s.jobs.find(maySend) != nil {
		return command.CancelTooLate
	}
	return command.CancelDone
}

// EmittersWithCancellable returns the emitters with a delay or a deliver_at that have pending deliveries or open poison.
func (m *Machine) EmittersWithCancellable() (all []EmitterInfo) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	for _, c := range m.mu.order {
		for _, e := range c.emitters {
			if e.pending()+e.poison > 0 && e.spec.Delays() {
				all = append(all, e.info(m.mu.state))
			}
		}
	}
	return all
}

// CancellableRange is like PendingRange, but also returns open poison.
func (m *Machine) CancellableRange(ref delivery.EmitterRef, first, last uint64) (Batch, bool) {
	return m.pendingOrLetter(ref, first, last, true)
}

func (m *Machine) pendingOrLetter(ref delivery.EmitterRef, first, last uint64, onlyPoison bool) (Batch, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil {
		return Batch{}, false
	}

	pending, found := e.pendingRange(first, last)
	if found {
		last = pending.First - 1
	}
	if letter, ok := e.firstOpenLetter(first, last, onlyPoison); ok {
		return Batch{First: letter, Last: letter}, true
	}
	return pending, found
}

func (e *emitter) firstOpenLetter(first, last uint64, onlyPoison bool) (seq uint64, found bool) {
	if onlyPoison && e.poison == 0 {
		return 0, false
	}

	for _, d := range e.letters[max(e.lettersAt(first)-1, 0):] {
		if d.first > last {
			break
		}
		end := min(last, d.first+uint64(len(d.letters))-1)
		for seq := max(first, d.first); (d.poison || !onlyPoison) && seq <= end; seq++ {
			if !d.letters[seq-d.first].closed {
				return seq, true
			}
		}
	}
	return 0, false
}
