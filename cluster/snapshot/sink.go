package snapshot

import (
	"errors"
	"fmt"

	"penstock/cluster/uid"
)

var (
	ErrAlreadyHeld = errors.New("the log already holds the label of this snapshot")
	ErrBackwards   = errors.New("the snapshot is older than the local state")
)

// Sink receives one snapshot. It is an installation unless Local is called first.
type Sink struct {
	store *Store
	w     *snapWriter
	tmp   string
	gen   uint64

	Meta    Meta
	isLocal bool
	head    []byte // the state header of an installation, until it is whole
	Fetched bool   // requested by a node without usable state; accepted even if the log holds the label

	done     bool
	rejected error
}

// Local announces a snapshot of this node's own state at (index, term). gen is the store's generation from before
// the state was frozen.
func (k *Sink) Local(index, term, gen uint64) error {
	k.isLocal = true
	k.gen = gen
	k.Meta.StateIndex, k.Meta.StateTerm = index, term
	k.Meta.LabelIndex, k.Meta.LabelTerm = 0, 0
	_, err := k.w.Write(EncodeStateHeader(index, term))
	return err
}

// Write implements io.Writer.
func (k *Sink) Write(p []byte) (int, error) {
	if !k.isLocal && len(k.head) < StateHeaderLen {
		if err := k.begin(p); err != nil {
			return 0, err
		}
	}
	return k.w.Write(p)
}

// begin looks at the first bytes of an installation, and rejects one that would take this node backwards.
func (k *Sink) begin(p []byte) error {
	if k.head == nil && !k.Fetched {
		if k.rejected = k.store.admit(k.Meta.LabelIndex, k.Meta.LabelTerm); k.rejected != nil {
			k.store.logger.Error("rejecting an unnecessary snapshot", "label", k.Meta.LabelIndex, "error", k.rejected)
		}
	}
	if k.rejected != nil {
		return k.rejected
	}

	k.head = append(k.head, p[:min(len(p), StateHeaderLen-len(k.head))]...)
	if len(k.head) < StateHeaderLen {
		return nil
	}

	var err error
	k.Meta.StateIndex, k.Meta.StateTerm, err = decodeStateHeader(k.head)
	return err
}

// admit checks that an installation at label may begin. A node whose log holds the label needs no snapshot,
// and clearing its log would discard acknowledged entries.
func (s *Store) admit(label, term uint64) error {
	if label < 2 {
		return fmt.Errorf("label %d: must be 2 or more", label)
	}
	base, _ := s.Log.Base()
	if label < base {
		return fmt.Errorf("%w: label %d, base %d", ErrBackwards, label, base)
	}
	if s.Log.Holds(label, term) {
		return fmt.Errorf("%w: (%d, %d)", ErrAlreadyHeld, label, term)
	}
	return nil
}

// ID implements raft.SnapshotSink. Raft asks for it after Close.
func (k *Sink) ID() string { return k.Meta.ID }

// Close implements raft.SnapshotSink. If it returns nil, the snapshot is durable and visible. An installation makes
// its marker durable first, so the next start can complete it after a crash.
func (k *Sink) Close() error {
	if k.done {
		return nil
	}
	if err := k.check(); err != nil {
		k.Cancel()
		return err
	}

	k.done = true

	// The id has a random part, because the same state may be stored twice: once taken here, and once sent by a leader
	// after a restart. The two files must not be confused.
	k.Meta.ID = fmt.Sprintf("%020d-%d-%s", k.Meta.StateIndex, k.Meta.StateTerm, uid.New())
	if err := k.w.finish(&k.Meta); err != nil {
		_ = k.store.Dir.FS.Remove(k.tmp)
		return err
	}

	// Verify the file before relying on it, because it allows older log entries to be deleted, and an installation clears the
	// log. This node's own state was verified while it was written.
	check := k.store.checkState
	if k.isLocal {
		check = checksumOnly
	}
	if err := verifySnapshot(k.store.Dir.FS, k.tmp, check); err != nil {
		_ = k.store.Dir.FS.Remove(k.tmp)
		return fmt.Errorf("read a new snapshot back: %w", err)
	}

	var marker *Marker
	if !k.isLocal {
		marker = &Marker{Phase: PhaseInstalling, ID: k.Meta.ID, LabelIndex: k.Meta.LabelIndex, LabelTerm: k.Meta.LabelTerm}
	}
	if err := k.store.put(k.tmp, &k.Meta, k.gen, marker); err != nil {
		_ = k.store.Dir.FS.Remove(k.tmp)
		return err
	}
	return nil
}

func (k *Sink) check() error {
	if !k.isLocal {
		if len(k.head) < StateHeaderLen {
			return errors.New("close snapshot: too short")
		}
		if k.Meta.StateIndex < k.Meta.LabelIndex {
			return fmt.Errorf("close snapshot: state %d below label %d", k.Meta.StateIndex, k.Meta.LabelIndex)
		}
		return nil
	}

	k.store.mu.Lock()
	defer k.store.mu.Unlock()
	return k.store.forwardLocked(&k.Meta, k.gen)
}

// Cancel implements raft.SnapshotSink.
func (k *Sink) Cancel() error {
	if k.done {
		return nil
	}

	k.done = true
	k.w.f.Close()
	return k.store.Dir.FS.Remove(k.tmp)
}
