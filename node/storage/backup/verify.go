package backup

import (
	"errors"
	"fmt"
	"io"

	"penstock/fsm"
	"penstock/node/storage/backup/archive"
)

var errLogOnly = errors.New("this is a piece of the log from a bucket, and has no state: use `penstock backup fetch`")

// Summary describes a backup whose checksums are correct.
type Summary struct {
	archive.Header
	Bytes int64 `json:"bytes"`
	// Contents is nil if the state was not loaded.
	Contents *Contents `json:"contents,omitempty"`
}

// Contents describes the state in a backup. Pending and DeadLetters count deliveries, over all emitters.
type Contents struct {
	Channels    int    `json:"channels"`
	Emitters    int    `json:"emitters"`
	Pending     uint64 `json:"pending"`
	DeadLetters uint64 `json:"dead_letters"`
}

// Copy copies a backup and verifies its checksums. It needs little memory, because it does not load the state.
func Copy(to io.Writer, from io.Reader) (Summary, error) {
	r, err := archive.NewReader(io.TeeReader(from, to))
	if err != nil {
		return Summary{}, err
	}
	err = r.Entries(skip)
	return Summary{Header: r.Header, Bytes: r.Size()}, err
}

// Verify makes all the checks of a restore, and writes nothing. It loads the state into memory.
func Verify(from io.Reader) (Summary, error) {
	r, err := archive.NewReader(from)
	if err != nil {
		return Summary{}, err
	}
	if r.Header.LogOnly {
		return Summary{}, errLogOnly
	}

	state, err := fsm.InspectSnapshot(r)
	if err != nil {
		return Summary{}, err
	}
	return readLog(r, state, skip)
}

func skip(archive.Entry) error { return nil }

// readLog checks that the header and the log fit the loaded state, and reads the rest of the backup.
func readLog(r *archive.Reader, state fsm.Overview, each func(archive.Entry) error) (Summary, error) {
	h := r.Header
	if state.Hash != h.StateHash || state.Index != h.Index || state.Term != h.Term {
		return Summary{}, fmt.Errorf("%w: its state has hash %s at index %d, but its header says %.64q at %d",
			archive.ErrDamaged, state.Hash, state.Index, h.StateHash, h.Index)
	}
	if state.Floor <= h.Base {
		return Summary{}, fmt.Errorf("%w: its state needs entry %d, but its log starts at %d",
			archive.ErrDamaged, state.Floor, h.Base+1)
	}

	if err := r.Entries(each); err != nil {
		return Summary{}, err
	}
	return Summary{
		Header: h,
		Bytes:  r.Size(),
		Contents: &Contents{
			Channels:    state.Channels,
			Emitters:    state.Emitters,
			Pending:     state.Pending,
			DeadLetters: state.DeadLetters,
		},
	}, nil
}
