package fsm

import (
	"fmt"

	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
)

// headVersion versions the head and the row layouts in checkpoints and snapshots.
const headVersion = 1

// ErrTooNew reports a checkpoint or snapshot written by a later version of Penstock.
type ErrTooNew struct{ Version uint64 }

func (e *ErrTooNew) Error() string {
	return fmt.Sprintf("state format version %d, this binary knows %d: it is too old for this data", e.Version, headVersion)
}

// head is the header of a set of rows.
//
//	+---------+-------+------+-------+---------------------+
//	| version | index | term | count | { table n, sum 4x8 } |
//	+---------+-------+------+-------+---------------------+
type head struct {
	index, term uint64
	sums        [tableEnd]sum
}

func (s *state) head() head { return head{index: s.index, term: s.term, sums: s.tracker.sums} }

func (h *head) encode() []byte {
	dst := wire.AppendUint(nil, headVersion)
	dst = wire.AppendUint(wire.AppendUint(dst, h.index), h.term)

	all := listed(&h.sums)
	dst = wire.AppendUint(dst, uint64(len(all)))
	for _, t := range all {
		dst = wire.AppendUint(dst, uint64(t))
		for _, lane := range h.sums[t] {
			dst = wire.AppendWord(dst, lane)
		}
	}
	return dst
}

// listed returns the tables included in heads and hashes. A table counts only if it has rows, so that a release
// that adds one still encodes all other states as before.
func listed(sums *[tableEnd]sum) []table {
	var all []table
	for t := tableMeta; t < tableEnd; t++ {
		if sums[t] != (sum{}) {
			all = append(all, t)
		}
	}
	return all
}

func decodeHead(b []byte) (h head, err error) {
	r := wire.NewReader(b)
	if v := r.Uint(); r.Err() == nil && v != headVersion {
		return h, &ErrTooNew{Version: v}
	}

	h.index = r.Uint()
	h.term = r.Uint()
	for range r.Count(33) {
		t := r.Uint()
		if t == 0 || t >= uint64(tableEnd) {
			r.Fail("table %d", t)
			break
		}
		for i := range h.sums[t] {
			h.sums[t][i] = r.Word()
		}
	}

	if err := r.Done(); err != nil {
		return h, fmt.Errorf("head of the state: %w", err)
	}
	return h, nil
}

// loader builds a state from rows and verifies it against their head.
type loader struct {
	s   *state
	buf []byte
}

func newLoader() *loader {
	s := newState()
	clear(s.tracker.dirty)
	return &loader{s: s}
}

func (l *loader) row(t uint8, key, value []byte) error {
	row := string(append(append(l.buf[:0], t), key...))
	if err := l.s.readRow(row, value); err != nil {
		return err
	}

	var h sum
	h, l.s.tracker.buf = hashRow(l.s.tracker.buf, row, value)
	l.s.tracker.rows[row] = h
	l.s.tracker.sums[t].add(h)
	return nil
}

// finish checks the rows against the head and returns the state.
func (l *loader) finish(h head) (*state, error) {
	l.s.index = h.index
	l.s.term = h.term
	l.s.owners = h.index

	for t := tableMeta; t < tableEnd; t++ {
		if l.s.tracker.sums[t] != h.sums[t] {
			return nil, fmt.Errorf("the rows of table %s do not match their stored hash", t)
		}
	}

	// Check this after the hashes, so that a damaged row is not mistaken for one from a later version.
	if err := checkFeature(command.Feature{Level: l.s.feature}); err != nil {
		return nil, err
	}

	for _, c := range l.s.order {
		l.s.countDedup(c)
		l.s.activate(c)
		l.s.acceptedBytes += c.bytes
	}
	return l.s, nil
}
