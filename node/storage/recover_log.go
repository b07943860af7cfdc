package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/datadir"
	"penstock/cluster/rescue"
	"penstock/internal/vfs"
	"penstock/node/storage/logread"
	"penstock/wal"
)

// Where the log is, where one is rewritten, and the beginning of where the damaged one is kept.
const (
	newLogDir     = "wal-new"
	damagedLogDir = "wal-damaged-"
)

// copied bounds the bytes of entries that are written at once when a log is rewritten.
const copied = 4 << 20

// RewriteLog writes the log that takes the place of one that is recovered with holes, up to an index: a marked empty entry
// stands where one was lost (logread.LostEntry). A hole would be waited for for ever, since no other node has it: this
// node would never hold every payload, so own no emitter, and no new node would get past it. The state has what the lost
// entries did, and a snapshot of it is made (rescue.Recover): they are never applied again, here or elsewhere.
func (s *Storage) RewriteLog(found rescue.Recovery, last uint64) (*wal.Log, error) {
	fresh := s.Dir.Join(newLogDir)
	if err := vfs.RemoveAll(s.Dir.FS, fresh); err != nil {
		return nil, fmt.Errorf("remove the log of an earlier attempt: %w", err)
	}
	l, err := wal.Open(fresh, s.walConfig())
	if err != nil {
		return nil, fmt.Errorf("open the new log: %w", errors.Join(err, vfs.RemoveAll(s.Dir.FS, fresh)))
	}
	rewrite := logRewrite{
		to: l, from: s.WAL, last: last, needed: s.Machine.Horizon(), holes: found.Holes, terms: lostTerms(s.WAL.Damage(), found.StateTerms),
	}
	if err := rewrite.copy(); err != nil {
		return nil, fmt.Errorf("rewrite the log: %w", errors.Join(err, l.Close(), vfs.RemoveAll(s.Dir.FS, fresh)))
	}
	return l, nil
}

// replaceLog closes the damaged log and replaces it with the rewritten one, which must be closed. It
// returns the new path of the damaged log.
func (s *Storage) replaceLog(at time.Time) (kept string, err error) {
	name := damagedLogDir + at.Format("20060102T150405.000Z")
	if err = s.WAL.Close(); err == nil {
		err = swapLogs(s.Dir, name)
	}
	if err != nil {
		return "", fmt.Errorf("put the damaged log aside: %w; run recover again to finish", err)
	}
	return s.Dir.Join(name), nil
}

// swapLogs renames the log to aside, and the rewritten log into its place. After a crash before the first
// rename, the operator runs the recovery again. After a crash between the two, finishLogSwap does the second.
func swapLogs(dir datadir.Dir, aside string) error {
	if err := dir.Sync(); err != nil { // the name of the rewritten log
		return err
	}
	if err := dir.Rename(logDir, aside); err != nil {
		return err
	}
	return dir.Rename(newLogDir, logDir)
}

// finishLogSwap completes an interrupted swapLogs. Without it, the node would create an empty log.
func finishLogSwap(dir datadir.Dir, log *slog.Logger) error {
	if !missing(dir, logDir) || missing(dir, newLogDir) {
		return nil
	}
	names, err := dir.FS.ReadDir(dir.Path)
	isAside := func(e fs.DirEntry) bool { return strings.HasPrefix(e.Name(), damagedLogDir) }
	if err != nil || !slices.ContainsFunc(names, isAside) {
		return err
	}
	log.Warn("a recovery was interrupted; moving its rewritten log into place")
	return dir.Rename(newLogDir, logDir)
}

// lostTerms gives the terms that are known of entries that are lost: a record whose header is good has its own, and a
// state names that of the entry it ends with. Both are told to other nodes, so the log must say the same.
func lostTerms(damage []wal.Damage, states map[uint64]uint64) map[uint64]uint64 {
	terms := maps.Clone(states)
	if terms == nil {
		terms = map[uint64]uint64{}
	}
	for _, d := range damage {
		if d.Known {
			terms[d.First] = d.Term
		}
	}
	return terms
}

// logRewrite copies a log up to an index; only entries in a hole may be unreadable, or behind its end.
type logRewrite struct {
	to   *wal.Log
	from interface {
		Base() (index, term uint64)
		GetLog(index uint64, out *raft.Log) error
	}
	last   uint64
	needed uint64 // the lowest index that the state still reads
	holes  []rescue.LostEntries
	terms  map[uint64]uint64 // of lost entries, where they are known
}

// firstEntries are the first configuration and the first leader's no-op: never a payload, and part of every snapshot.
const firstEntries = 2

// begin returns the base of the new log. It drops the first two entries, because a new node would replay a
// log that starts at 1 and silently miss the lost entries. With a later start, the node gets a snapshot
// first. It also drops leading lost entries that are no longer needed, because there can be very many.
func (a *logRewrite) begin(base uint64) uint64 {
	if a.last > firstEntries {
		base = max(base, firstEntries)
	}
	for _, h := range a.holes {
		if h.First <= base+1 {
			base = max(base, min(h.Last, max(a.needed, 2)-2))
		}
	}
	return base
}

func (a *logRewrite) copy() error {
	base, term := a.from.Base()
	for begin := a.begin(base); base < begin; {
		base++
		e, err := a.entry(base, term)
		if err != nil {
			return err
		}
		term = e.Term
	}
	if base > 0 {
		if err := a.to.Reset(base, term); err != nil {
			return err
		}
	}
	var run []*raft.Log
	size := 0
	for i := base + 1; i <= a.last; i++ {
		e, err := a.entry(i, term)
		if err != nil {
			return err
		}
		term = e.Term
		run = append(run, e)
		size += len(e.Data)
		if size < copied && len(run) < 1000 && i < a.last {
			continue
		}
		if err := a.to.StoreLogs(run); err != nil {
			return err
		}
		run, size = nil, 0
	}
	return nil
}

// entry returns the entry at index, or a placeholder if it is lost. If the lost term is unknown, the
// placeholder gets before, the term of the previous entry.
func (a *logRewrite) entry(index, before uint64) (*raft.Log, error) {
	e := &raft.Log{}
	err := a.from.GetLog(index, e)
	var damage *wal.DamageError
	switch {
	case err == nil:
		return e, nil
	case !errors.As(err, &damage) && !errors.Is(err, raft.ErrLogNotFound) || !lostIn(a.holes, index):
		return nil, fmt.Errorf("read entry %d: %w", index, err)
	}
	if term, known := a.terms[index]; known {
		before = term
	}
	return logread.LostEntry(index, max(before, 1)), nil
}

func lostIn(holes []rescue.LostEntries, index uint64) bool {
	for _, h := range holes {
		if index >= h.First && index <= h.Last {
			return true
		}
	}
	return false
}
