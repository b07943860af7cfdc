package fsm

import (
	"errors"
	"io"
	"iter"
)

// Detached returns a machine that starts from a snapshot and stores nothing. It is for computing a later state offline.
// A Snapshot of it reads the state itself, so the caller must not call Apply while one is open.
func Detached(snapshot io.Reader) (*Machine, error) {
	s, err := readSnapshot(snapshot)
	if err != nil {
		return nil, err
	}

	m := &Machine{cfg: Config{DirtyBytes: defaultDirtyBytes}, store: stateAsStore{s}}
	m.mu.state = s
	return m, nil
}

// stateAsStore is a Store and its View. It ignores writes, because the state has them already.
type stateAsStore struct{ state *state }

func (stateAsStore) Write([]byte, []Row) error                  { return nil }
func (stateAsStore) Replace([]byte, func(func(Row) bool)) error { return errors.ErrUnsupported }
func (s stateAsStore) View() (View, error)                      { return s, nil }
func (stateAsStore) Close() error                               { return nil }

func (stateAsStore) Rewrite(iter.Seq[Row], func() ([]byte, []Row, error)) error {
	return errors.ErrUnsupported
}

func (s stateAsStore) Head() []byte {
	h := s.state.head()
	return h.encode()
}

func (s stateAsStore) Rows(f func(Row) error) error {
	for row := range s.state.allRows {
		if err := f(row); err != nil {
			return err
		}
	}
	return nil
}
