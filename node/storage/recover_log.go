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

// A log is rewritten in newLogDir. The damaged log is kept in a directory whose name starts with damagedLogDir.
const (
	newLogDir     = "wal-new"
	damagedLogDir = "wal-damaged-"
)

// rewriteBatchBytes bounds the bytes of entries that are written at once when a log is rewritten.
const rewriteBatchBytes = 4 << 20

// RewriteLog writes a replacement for a log with holes, up to index last. Each lost entry becomes a marked, empty
// placeholder (logread.LostEntry).
//
// A hole could never be filled, because no other node has the entry. This node would then never hold every payload, so it
// could own no emitter, and no new node could get past the hole. The state already reflects the lost entries, and
// rescue.Recover takes a snapshot of it, so they are never applied again on any node.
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
		to:     l,
		from:   s.WAL,
		last:   last,
		needed: s.Machine.Horizon(),
		holes:  found.Holes,
		terms:  lostTerms(s.WAL.Damage(), found.StateTerms),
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
	// Make the name of the rewritten log durable first.
	if err := dir.Sync(); err != nil {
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

// lostTerms returns the known terms of lost entries, by index. They come from records with an intact header, and from
// states, which name the term of their last entry. Other nodes are told these terms, so the log must agree with them.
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

// logRewrite copies a log up to an index. Only entries in a hole may be unreadable or lie beyond the end of the log.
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

// firstEntries counts the initial configuration and the first leader's no-op. They carry no payload, and every snapshot
// covers them.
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
		if size < rewriteBatchBytes && len(run) < 1000 && i < a.last {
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
	if err == nil {
		return e, nil
	}

	var damage *wal.DamageError
	lost := errors.As(err, &damage) || errors.Is(err, raft.ErrLogNotFound)
	if !lost || !lostIn(a.holes, index) {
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
