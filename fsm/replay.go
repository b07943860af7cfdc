package fsm

import (
	"encoding/hex"
	"slices"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// claim reserves a dead letter for a running replay. It blocks other replays and discards on every node. An
// outcome, a release or a new epoch ends it.
type claim struct {
	id        [16]byte
	scheduled bool
	stamp     int64
	row       string
}

// letterRef locates an open dead letter.
type letterRef struct {
	e   *emitter
	seq uint64
}

// letterAt returns the open or closed letter for a delivery, or nil.
func (e *emitter) letterAt(seq uint64) (*letterRange, *letterSlot) {
	i := e.lettersAt(seq) - 1
	if i < 0 {
		return nil, nil
	}

	d := e.letters[i]
	if at := seq - d.first; at < uint64(len(d.letters)) {
		return d, &d.letters[at]
	}
	return nil, nil
}

// BatchLetters returns, in order, the open letters in the same batch as the letter at seq. It
// returns nil if that letter is not open, and only that letter if its batch is unknown.
func (m *Machine) BatchLetters(ref delivery.EmitterRef, seq uint64) (all []FailedDelivery) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil {
		return nil
	}

	d, l := e.letterAt(seq)
	if l == nil || l.closed {
		return nil
	}
	if d.batch == [16]byte{} {
		return []FailedDelivery{m.mu.deadLetter(e, d, int(seq-d.first))}
	}

	// A batch has no gaps, so its letter ranges are adjacent.
	from := e.lettersAt(seq) - 1
	for from > 0 && e.letters[from-1].batch == d.batch {
		from--
	}

	for _, x := range e.letters[from:] {
		if x.batch != d.batch {
			break
		}
		for i := range x.letters {
			if !x.letters[i].closed {
				all = append(all, m.mu.deadLetter(e, x, i))
			}
		}
	}
	return all
}

// KeptPoisonID returns the permanent replay id of an event accepted as poison within a larger batch. The
// event needs its own id, because the batch is delivered without it.
//
//	SHA-256("penstock kept poison 1" | compaction id, as hex | index, ordinal u64le), first 16 bytes as hex
func KeptPoisonID(batch string, p event.Position) string {
	id := hashID("penstock kept poison 1", []byte(batch), p.Index, uint64(p.Ordinal))
	return hex.EncodeToString(id[:])
}

// openLetter returns the state of a delivery's letter, and the letter if it is open.
func (e *emitter) openLetter(seq uint64) (*letterRange, *letterSlot, delivery.LetterState) {
	d, l := e.letterAt(seq)
	switch {
	case l != nil && !l.closed:
		return d, l, delivery.LetterOpen
	case seq > e.start && seq <= e.ch.seq && e.has(seq):
		return nil, nil, delivery.LetterResolved
	}
	return nil, nil, delivery.LetterNotFound
}

// claimLetters gives the owner the right to replay dead letters.
func (s *state) claimLetters(c command.ReplayClaim) command.LettersResult {
	e := s.emitter(c.EmitterRef)
	switch {
	case e == nil:
		return command.LettersResult{Status: command.NoSuchEmitter}
	case e.epoch != c.Epoch || e.owner != c.Node || c.Node == "":
		return command.LettersResult{Status: command.StaleEpoch}
	case c.ID == [16]byte{}:
		return command.LettersResult{Status: command.Malformed}
	case !c.Scheduled && !s.audit.openIntent(c.ID):
		return command.LettersResult{Status: command.NoSuchIntent}
	}

	res := command.LettersResult{Status: command.OK}
	for _, seq := range c.Seqs {
		res.States = append(res.States, s.claimLetter(e, seq, &c))
	}
	return res
}

func (s *state) claimLetter(e *emitter, seq uint64, c *command.ReplayClaim) delivery.LetterState {
	d, l, state := e.openLetter(seq)
	if state != delivery.LetterOpen {
		return state
	}

	if have := e.claims[seq]; have != nil {
		if have.id == c.ID && have.scheduled == c.Scheduled {
			return delivery.LetterOpen // the same claim again, after an unknown outcome
		}
		return delivery.LetterInProgress
	}
	if s.jobOverLetters(e.ref(), func(j *Job) bool { return c.Scheduled || j.hasAhead(seq) }) != nil {
		return delivery.LetterInProgress
	}

	switch {
	case e.ch.spec.Semantics == spec.AtMostOnce, d.poison && !c.Force, c.Scheduled && (d.poison || d.rejected(l)):
		return delivery.LetterForbidden
	case c.Scheduled && e.spec.DeadLetter.Exhausted(l.replays):
		return delivery.LetterExhausted
	}

	k := &claim{id: c.ID, scheduled: c.Scheduled, stamp: s.stamp, row: rowKey(tableClaims, e.ch.index, e.index, seq)}
	e.claims[seq] = k
	s.markDirty(k.row)
	return delivery.LetterOpen
}

// releaseLetters ends claims that did not lead to an outcome.
func (s *state) releaseLetters(c command.ReplayRelease) command.LettersResult {
	e := s.emitter(c.EmitterRef)
	switch {
	case e == nil:
		return command.LettersResult{Status: command.NoSuchEmitter}
	case e.epoch != c.Epoch || e.owner != c.Node || c.Node == "":
		return command.LettersResult{Status: command.StaleEpoch}
	}

	res := command.LettersResult{Status: command.OK}
	for _, seq := range c.Seqs {
		_, _, state := e.openLetter(seq)
		if k := e.claims[seq]; k != nil && k.id == c.ID {
			s.unclaim(e, seq)
		}
		res.States = append(res.States, state)
	}
	return res
}

func (s *state) unclaim(e *emitter, seq uint64) {
	if k := e.claims[seq]; k != nil {
		delete(e.claims, seq)
		s.markDirty(k.row)
	}
}

// endClaims ends all claims at the end of an epoch. The old owner's replays may or may not have arrived, so
// the letters stay open and their intents are closed as unknown (I9).
func (s *state) endClaims(e *emitter, why string) {
	for _, seq := range e.claimed() {
		k := e.claims[seq]
		s.unclaim(e, seq)
		if !k.scheduled {
			s.abandonIntent(k.id, why)
		}
	}
}

// claimed returns the claimed sequence numbers, ascending.
func (e *emitter) claimed() []uint64 {
	if len(e.claims) == 0 {
		return nil
	}

	seqs := make([]uint64, 0, len(e.claims))
	for seq := range e.claims {
		seqs = append(seqs, seq)
	}
	slices.Sort(seqs)
	return seqs
}

// discard closes dead letters and stuck batches under an open intent (P9). It skips claimed letters.
func (s *state) discard(c command.Discard) command.LettersResult {
	e := s.emitter(c.EmitterRef)
	switch {
	case e == nil:
		return command.LettersResult{Status: command.NoSuchEmitter}
	case !s.audit.openIntent(c.Intent):
		return command.LettersResult{Status: command.NoSuchIntent}
	}

	res := command.LettersResult{Status: command.OK}
	for _, seq := range c.Seqs {
		_, _, state := e.openLetter(seq)
		if state == delivery.LetterOpen && e.claims[seq] != nil {
			state = delivery.LetterInProgress
		}
		if state == delivery.LetterOpen {
			s.updateLetters(e, &command.Outcome{First: seq, Last: seq, Kind: delivery.Discarded})
		}
		if state == delivery.LetterNotFound && s.discardStuck(e, seq) {
			state = delivery.LetterOpen
		}
		res.States = append(res.States, state)
	}

	if n := len(c.Seqs); n > 0 {
		s.dropCarried(e.ch, c.Seqs[0], c.Seqs[n-1]) // ascending
	}
	s.markDirty(e.rowProgress)
	return res
}

// appendClaim encodes the claim on a dead letter.
//
//	key    channel, emitter, seq
//	value  id [16], scheduled b, stamp z
func appendClaim(dst []byte, e *emitter, id rowID) ([]byte, bool) {
	k := e.claims[id.nums[2]]
	if k == nil {
		return dst, false
	}
	return wire.AppendInt(wire.AppendBool(append(dst, k.id[:]...), k.scheduled), k.stamp), true
}

func readClaim(_ *state, e *emitter, id rowID, r *wire.Reader) {
	k := &claim{row: id.row}
	copy(k.id[:], r.Raw(len(k.id)))
	k.scheduled = r.Bool()
	k.stamp = r.Int()
	e.claims[id.nums[2]] = k
}

func markClaimsDirty(s *state, e *emitter, _ table) {
	for _, k := range e.claims {
		s.markDirty(k.row)
	}
}
