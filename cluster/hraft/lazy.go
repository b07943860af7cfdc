package hraft

import (
	"encoding/binary"
	"errors"
	"fmt"
	"runtime"

	"github.com/hashicorp/raft"
)

// LazyLog defers reading large payloads until they are used.
//
// For each request to a lagging follower, Raft reads the next 1,024 entries. The transport sends as many as
// fit, and Raft reads the rest again for the next request. Large entries would be read hundreds of times. So
// on a leader, LazyLog returns a stub for an uncached command. The transport and the state machine resolve
// stubs with LogStore.Whole. Raft itself only decodes configurations, which are never stubs.
//
// A starting Raft reads the entries after the snapshot twice: it searches them for configurations, and hands them to a
// state machine that skips most of them. Those reads get stubs too.
type LazyLog struct {
	*LogStore
	Leads func() bool
	Over  func() bool // this node is closing, or has failed
	// Applied is the index of the state when Raft starts.
	Applied uint64
}

// GetLog implements raft.LogStore. Raft panics if it cannot read an entry that it must apply or start from,
// and a read fails if the node stops while the entry awaits repair. So once the node is stopping, a failed
// read ends the calling goroutine. Nothing is applied without the entry, and the shutdown stays clean.
func (l *LazyLog) GetLog(index uint64, e *raft.Log) error {
	err := l.read(index, e)
	if err != nil && (l.Over() || l.failed()) {
		l.abandoned.Store(true)
		runtime.Goexit()
	}
	return err
}

// failed reports whether the log rejects every call. Raft sees that only if the process outlives the node, as in the
// simulator.
func (l *LazyLog) failed() bool {
	_, err := l.LastIndex()
	return err != nil
}

// Abandoned reports whether LazyLog.GetLog has ended one of Raft's goroutines.
func (s *LogStore) Abandoned() bool { return s.abandoned.Load() }

// read loads an entry into e. On a leader, during a scan, or up to Applied, it reads only the head of a command and puts a
// stub in place of the rest.
func (l *LazyLog) read(index uint64, e *raft.Log) error {
	if !l.Leads() && !l.Scan.Load() && index > l.Applied {
		return l.LogStore.GetLog(index, e)
	}

	left, err := l.GetHead(index, e)
	switch {
	case err == nil && left == 0:
		return nil
	case err == nil && e.Type == raft.LogCommand:
		e.Extensions = appendStub(left)
		return nil
	}

	// Fall back to a full read, which also repairs a damaged entry.
	return l.LogStore.GetLog(index, e)
}

// stubMark is the prefix of a stub's Extensions field. Real entries never have extensions.
const stubMark = "penstock: stub, not an entry\x00\xf1\x8e\x07"

func appendStub(left int) []byte {
	return binary.LittleEndian.AppendUint64([]byte(stubMark), uint64(left))
}

// stubOf returns the size of the data behind a stub.
func stubOf(e *raft.Log) (size int, ok bool) {
	ext := e.Extensions
	marked := len(ext) == len(stubMark)+8 && string(ext[:len(stubMark)]) == stubMark
	if !marked || len(e.Data) != 0 {
		return 0, false
	}
	return int(binary.LittleEndian.Uint64(ext[len(stubMark):])), true
}

var (
	errReplaced = errors.New("another entry took its place")
	errStub     = errors.New("a stub cannot be stored")
)

// Whole resolves a stub to its entry. It returns any other entry unchanged.
func (s *LogStore) Whole(e *raft.Log) (*raft.Log, error) {
	if _, ok := stubOf(e); !ok {
		return e, nil
	}

	full := new(raft.Log)
	if err := s.GetLog(e.Index, full); err != nil {
		return nil, err
	}
	if full.Term != e.Term {
		return nil, fmt.Errorf("entry %d of term %d: %w", e.Index, e.Term, errReplaced)
	}
	return full, nil
}

// fill replaces the stubs in a request with their full entries.
func (t *Transport) fill(entries []*raft.Log) (err error) {
	for i, e := range entries {
		if entries[i], err = t.own.Whole(e); err != nil {
			return fmt.Errorf("read entry %d for a follower: %w", e.Index, err)
		}
	}
	return nil
}
