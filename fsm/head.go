package fsm

import (
	"cmp"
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

	// unknownTable is a listed table that this version lacks, or 0. Only the feature level tells whether that is damage.
	unknownTable uint64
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
		if t == 0 {
			r.Fail("table %d", t)
			break
		}

		var tableSum sum
		for i := range tableSum {
			tableSum[i] = r.Word()
		}
		if t < uint64(tableEnd) {
			h.sums[t] = tableSum
		} else {
			h.unknownTable = t
		}
	}

	if err := r.Done(); err != nil {
		return h, fmt.Errorf("head of the state: %w", err)
	}
	return h, nil
}

// loader builds a state from rows and verifies it against their head. The rows of tableMeta must come first, because
// they hold the feature level, which tells whether an unreadable row is damaged or comes from a later version.
type loader struct {
	s    *state
	head head
	buf  []byte
	last string // the key of the previous row

	verifyOnly bool // rows outside tableMeta are hashed, but neither decoded nor kept

	metaErr     error // of the first unreadable row of tableMeta
	metaChecked bool
}

func newLoader(h head) *loader {
	s := newState()
	clear(s.tracker.dirty)
	return &loader{s: s, head: h}
}

// newVerifier returns a loader that needs no memory for the state. It finds any change to rows that were once valid, but
// not a row that was invalid when its hash was computed. Call verify after the last row, instead of finish.
func newVerifier(h head) *loader {
	l := newLoader(h)
	l.verifyOnly = true
	return l
}

func (l *loader) row(t uint8, key, value []byte) error {
	l.buf = append(append(l.buf[:0], t), key...)
	row := string(l.buf)
	if err := l.read(table(t), row, value); err != nil {
		return err
	}

	// The sums are the same in any order, but a row may need an earlier one to be read.
	if row <= l.last {
		return fmt.Errorf("row of table %s, key %x: out of order", table(t), key)
	}
	l.last = row

	var h sum
	h, l.s.tracker.buf = hashRow(l.s.tracker.buf, row, value)
	l.s.tracker.sums[t].add(h)
	if !l.verifyOnly {
		l.s.tracker.rows[row] = h
	}
	return nil
}

// read decodes a row into the state. For a row of tableMeta, it leaves the error to checkMeta.
func (l *loader) read(t table, row string, value []byte) error {
	if t == tableMeta && !l.metaChecked {
		l.metaErr = cmp.Or(l.metaErr, l.s.readRow(row, value))
		return nil
	}

	if err := l.checkMeta(); err != nil {
		return err
	}
	if l.verifyOnly {
		return t.check()
	}
	return l.s.readRow(row, value)
}

// checkMeta verifies tableMeta at its first call. For the state of a later version, the error wraps command.ErrUnknown.
func (l *loader) checkMeta() error {
	if l.metaChecked {
		return nil
	}
	l.metaChecked = true

	// Check the hash first, so that a damaged level is not mistaken for that of a later version.
	if err := l.checkHash(tableMeta); err != nil {
		return cmp.Or(l.metaErr, err)
	}
	if err := checkFeature(command.Feature{Level: l.s.feature}); err != nil {
		return err
	}

	if t := l.head.unknownTable; t != 0 {
		return fmt.Errorf("head of the state: table %d does not exist at feature level %d", t, l.s.feature)
	}
	return l.metaErr
}

func (l *loader) checkHash(t table) error {
	if l.s.tracker.sums[t] != l.head.sums[t] {
		return fmt.Errorf("the rows of table %s do not match their stored hash", t)
	}
	return nil
}

// verify compares the rows with the head.
func (l *loader) verify() error {
	if err := l.checkMeta(); err != nil {
		return err
	}
	for t := tableMeta; t < tableEnd; t++ {
		if err := l.checkHash(t); err != nil {
			return err
		}
	}
	return nil
}

// finish verifies the rows and returns the state.
func (l *loader) finish() (*state, error) {
	if err := l.verify(); err != nil {
		return nil, err
	}

	// No hash covers the position in the head, and a wrong one would skip entries or apply them twice. But the rows have it too.
	if last := l.s.terms.newest(); last != (appliedEntry{l.head.index, l.head.term}) {
		return nil, fmt.Errorf("the head is at entry %d of term %d, but the rows are at entry %d of term %d",
			l.head.index, l.head.term, last.index, last.term)
	}

	l.s.index = l.head.index
	l.s.term = l.head.term
	l.s.owners = l.head.index
	l.s.indexLetterIDs()
	for _, c := range l.s.order {
		l.s.countDedup(c)
		l.s.activate(c)
		l.s.acceptedBytes += c.bytes
	}
	return l.s, nil
}
