package wal

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/internal/vfs"
	"penstock/internal/vfs/errfs"
)

// drafted returns copies of a draft's entries.
func drafted(indexes ...uint64) (logs []*raft.Log) {
	all := append(entries(1, 2, 1, 100), entries(3, 5, 1, 3000)...)
	for _, i := range indexes {
		logs = append(logs, all[i-1])
	}
	return logs
}

func TestCopiesMayArriveOneByOneAndTheLastOneMakesTheRepairDurable(t *testing.T) {
	for what, c := range map[string]struct {
		img    image
		copies []uint64
	}{
		"sealed":                  {small().flip(1, 0).flip(4, 0).sealed(5, 6).image(), []uint64{5, 1, 2}},
		"newest":                  {small().flip(1, 0).flip(4, 0).image(), []uint64{2, 5, 1}},
		"lost sealed file":        {small().sealed(5, 6).image().without(segmentName(1)), []uint64{3, 1, 5, 2, 4}},
		"lost newest file":        {small().image().without(segmentName(1)), []uint64{5, 4, 3, 2, 1}},
		"open end after the rest": {small().zero(3).marked(5).image(), []uint64{4, 5}},
		"open end first":          {small().zero(3).marked(5).image(), []uint64{5, 4}},
		"last term unknown":       {small().flip(3, 2100).image(), []uint64{5}},
	} {
		synctest.Test(t, func(t *testing.T) {
			mem := c.img.put(t)
			disk := &countingFS{FS: mem}
			l := openWith(t, disk, nil)
			for _, index := range c.copies {
				require.NoError(t, l.Repair(nil), what)
				require.NotEmpty(t, l.Damage(), what)
				require.NoError(t, l.Repair(drafted(index)), what)
			}
			require.Empty(t, l.writer.pending, "%s: no copy stays in memory", what)
			after := mem.CrashClone(0, 0)
			require.EqualValues(t, 5, markOf(t, after).lastIndex, what)
			require.Empty(t, filesOf(t, after).repairs, what)
			for _, l := range []*Log{l, mustOpen(t, after)} {
				found, err := l.Scrub(t.Context(), 0)
				require.NoError(t, err, what)
				require.Empty(t, append(found, l.Damage()...), what)
				for _, e := range drafted(1, 2, 3, 4, 5) {
					requireEntry(t, l, e)
				}
				require.NoError(t, errors.Join(l.StoreLog(entry(6, 1, 1)), l.Close()), what)
			}
			require.Zero(t, disk.open.Load(), what)
		})
	}
}

func TestADamagedEndStaysUntouchedUntilAllOfItCanBeRepaired(t *testing.T) {
	for what, c := range map[string]struct {
		log  *draft
		try  func(*Log) error
		want error
	}{
		"one copy of two":       {small().flip(1, 0), func(l *Log) error { return l.Repair(drafted(1)) }, nil},
		"a hole without a term": {small().flip(3, 2100), func(l *Log) error { return l.LeaveHoles(5) }, nil},
		"a falling term":        {small().marked(6), func(l *Log) error { return l.Repair(entries(6, 6, 0, 1)) }, ErrMismatch},
		"a gap":                 {small().marked(6), func(l *Log) error { return l.Repair(entries(7, 7, 1, 1)) }, nil},
		"a recheck":             {small().flip(1, 0), func(l *Log) error { _, err := l.Recheck(context.Background(), 4); return err }, nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			mem := c.log.image().put(t)
			l := openWith(t, mem, nil)
			before := takeImage(t, mem)
			require.ErrorIs(t, c.try(l), c.want, what)
			var rejection *DamageError
			require.ErrorAs(t, l.StoreLog(entry(6, 1, 1)), &rejection, what)
			d := l.Damage()[0]
			require.Equal(t, &DamageError{File: d.File, Offset: d.Offset, Index: d.First, Kind: d.Kind, Err: d.Err}, rejection, what)
			require.ErrorIs(t, rejection, d.Err)
			require.NoError(t, l.Close())
			require.Equal(t, before, takeImage(t, mem), what)
		})
	}
}

func TestARepairThatTheDiskRejectsSaysSoAndLeavesNoFileBehind(t *testing.T) {
	for _, c := range []struct {
		kind errfs.Kind
		n    int
	}{{errfs.Open, 1}, {errfs.Write, 1}, {errfs.Write, 2}, {errfs.Sync, 1}, {errfs.Close, 1}} {
		synctest.Test(t, func(t *testing.T) {
			fsys := errfs.Wrap(small().zero(1).image().put(t), errfs.OnNth(c.kind, repairPrefix+"*", c.n, syscall.ENOSPC, nil))
			l := openWith(t, fsys, nil)
			require.ErrorIs(t, l.Repair(drafted(1, 2)), syscall.ENOSPC, c)
			synctest.Wait()
			require.Empty(t, filesOf(t, fsys).leftover, c)
			require.NotEmpty(t, l.Damage(), c)
			require.NoError(t, l.Repair(nil), c)
			require.Empty(t, l.Damage(), c)
		})
	}
}

// The next call would report a failed log too, but by then the caller has relied on this one.
func TestTheCallThatMeetsAnIOErrorReportsItItself(t *testing.T) {
	large := entries(6, 6, 1, 4*blockData)
	for what, c := range map[string]struct {
		log  *draft
		call func(*Log) error
	}{
		"start":    {small().zero(4), func(*Log) error { return nil }},
		"reopen":   {small().closed(), func(*Log) error { return nil }},
		"repair":   {small().zero(1).sealed(5, 6), func(l *Log) error { return l.Repair(drafted(1, 2)) }},
		"open end": {small().cut(blockSize), func(l *Log) error { return l.Repair(drafted(1)) }},
		"cut":      {small(), func(l *Log) error { return l.CutAt(1, 0) }},
		"truncate": {small(), func(l *Log) error { return l.DeleteRange(3, 5) }},
		"reset":    {small(), func(l *Log) error { return l.Reset(9, 2) }},
		"store":    {small(), func(l *Log) error { return l.StoreLog(entry(6, 1, 8*blockData)) }},
		"append":   {small(), func(l *Log) error { return l.AppendLogs(large) }},
		"recheck":  {small(), func(l *Log) error { _, err := l.Recheck(context.Background(), 1); return err }},
	} {
		t.Run(what, func(t *testing.T) {
			failEachOperation(t, c.log.image(), func(fsys vfs.FS) (string, error) {
				cfg := testConfig(t, fsys)
				cfg.AllowDamage, cfg.Fatal, cfg.Spares = true, func(error) {}, -1
				l, err := Open(testDir, cfg)
				if err != nil {
					return "", err
				}
				if err = c.call(l); err == nil {
					err = l.WaitDurable(l.Stats().Last, nil)
				}
				return fmt.Sprint(l.Stats().Last, l.Damage()), errors.Join(err, l.shut())
			})
		})
	}
}

func TestACutOrAResetForgetsTheCopiesOfWhatItRemoves(t *testing.T) {
	for kept, remove := range []func(*Log) error{func(l *Log) error { return l.Reset(2, 1) }, func(l *Log) error { return l.CutAt(2, 0) }} {
		l := openDamaged(t, small().zero(1).flip(4, 0).image().put(t))
		require.NoError(t, errors.Join(l.Repair(drafted(1, 2)), remove(l)))
		require.Len(t, l.writer.pending, kept)
		require.NoError(t, l.Repair(nil))
		require.Empty(t, l.Damage())
		require.NoError(t, l.Close())
	}
}

func TestTheMarkKeepsTheFormerEndAfterACutUntilALeaderOverrulesIt(t *testing.T) {
	for what, c := range map[string]struct {
		then        func(*Log) error
		index, term uint64
	}{
		"another cut": {func(l *Log) error { return l.CutAt(1, 0) }, 6, 2},
		"shorter":     {func(l *Log) error { return l.StoreLogs(entries(4, 5, 3, 1)) }, 6, 2},
		"as long":     {func(l *Log) error { return l.StoreLogs(entries(4, 6, 3, 1)) }, 6, 3},
		"truncation":  {func(l *Log) error { return l.DeleteRange(3, 3) }, 2, 1},
		"snapshot":    {func(l *Log) error { return l.Reset(4, 3) }, 4, 3},
	} {
		lost := small().marked(6)
		lost.mark.lastIndex, lost.mark.lastTerm = 6, 2
		for _, d := range []*draft{lost, small().write(5, entry(6, 2, 1))} {
			mem := d.image().put(t)
			l := openDamaged(t, mem)
			require.NoError(t, errors.Join(l.CutAt(4, 0), c.then(l), l.Close()), what)
			m := markOf(t, mem)
			require.Equal(t, []uint64{c.index, c.term}, []uint64{m.lastIndex, m.lastTerm}, what)
		}
	}
}

func TestASegmentThatIsDroppedDuringARepairLeavesNothingBehind(t *testing.T) {
	for _, at := range []errfs.Kind{errfs.Open, errfs.Sync, errfs.Rename} {
		synctest.Test(t, func(t *testing.T) {
			disk := &countingFS{FS: image{}.put(t)}
			m, lost := fourSegments(t, disk)
			fsys := errfs.Wrap(disk, nil)
			l := openWith(t, fsys, nil)
			require.NoError(t, l.DeleteRange(1, m.last-1))
			fsys.Set(func(op errfs.Op) error {
				if op.Kind == at && named(op, repairName(2)) {
					l.SetFloor(m.last)
					if at != errfs.Rename { // there the keeper waits for the repair
						synctest.Wait()
					}
				}
				return map[bool]error{true: errBusy}[named(op, repairName(3))] // it has left before its turn
			})
			require.NoError(t, errors.Join(l.Repair(lost), l.Close()), at)
			dir := filesOf(t, disk)
			require.Equal(t, []any{[]uint64{4}, 0, int64(0)}, []any{dir.segments, len(dir.leftover), disk.open.Load()}, at)
		})
	}
}

func TestAScrubFindsWhatHasHappenedToAFileSinceTheStart(t *testing.T) {
	path, other := filepath.Join(testDir, segmentName(1)), small().hdr
	other.created++
	payload := func(fsys vfs.FS) { flipBit(t, fsys, path, blockSize+100) }
	for want, harm := range map[string]func(vfs.FS){
		"payload 1 ":                   payload,
		"segment-header 0 payload 1 ":  func(fsys vfs.FS) { payload(fsys); flipBit(t, fsys, path, 0) },
		"missing-segment 0 payload 1 ": func(fsys vfs.FS) { payload(fsys); require.NoError(t, fsys.Remove(path)) },
		"block 0 ":                     func(fsys vfs.FS) { flipBit(t, fsys, path, blockSize) },
		"segment-header 0 ":            func(fsys vfs.FS) { require.NoError(t, vfs.WriteFileAtomic(fsys, path, encoded(&other), 0o600)) },
	} {
		synctest.Test(t, func(t *testing.T) {
			mem := small().sealed(5, 6).image().put(t)
			l := mustOpen(t, mem)
			harm(mem)
			found, err := l.Scrub(t.Context(), 0)
			require.NoError(t, err)
			require.Equal(t, found, l.Damage())
			var got string
			for _, d := range found {
				got += fmt.Sprintf("%s %d ", d.Kind, d.First)
			}
			require.Equal(t, want, got)
			found, err = l.Scrub(t.Context(), 0)
			require.NoError(t, err)
			require.Empty(t, found, "damage is reported once")
			require.NoError(t, l.Repair(drafted(1)))
			require.Empty(t, l.Damage())
			got, _ = walked(mem)
			require.Equal(t, "12345", got)
		})
	}
}

func TestASlowScrubRespectsWhatHappensToTheLogMeanwhile(t *testing.T) {
	for what, c := range map[string]struct {
		meanwhile func(*Log) error
		lost      []string
		err       error
	}{
		"truncation": {func(l *Log) error { return l.DeleteRange(4, 5) }, []string{"1 1 false"}, nil},
		"reset":      {func(l *Log) error { return errors.Join(l.Reset(9, 1), l.StoreLogs(entries(10, 11, 1, 5*blockData))) }, nil, nil},
		"close":      {(*Log).Close, nil, ErrClosed},
	} {
		synctest.Test(t, func(t *testing.T) {
			mem := small().sealed(5, 6).image().put(t)
			l := mustOpen(t, mem)
			flipBit(t, mem, filepath.Join(testDir, segmentName(1)), blockSize+100)
			flipBit(t, mem, filepath.Join(testDir, segmentName(1)), 4*blockSize+100)
			done := make(chan error, 2)
			time.AfterFunc(time.Second/2, func() {
				_, err := l.Scrub(t.Context(), 0)
				done <- err
				done <- c.meanwhile(l)
			})
			found, err := l.Scrub(t.Context(), blockSize)
			require.ErrorContains(t, <-done, "a scrub is running")
			require.NoError(t, <-done, what)
			require.ErrorIs(t, err, c.err, what)
			require.Equal(t, c.lost, lostRanges(found), what)
			require.Equal(t, c.lost, lostRanges(l.Damage()), what)
		})
	}
}

func TestACutKeepsExactlyTheDamageBeforeIt(t *testing.T) {
	both := []string{"1 2 false", "4 4 false"}
	for _, c := range []struct {
		at, prevTerm uint64
		lost         []string
	}{{1, 0, nil}, {2, 1, []string{"1 1 false"}}, {4, 0, both[:1]}, {5, 0, both}, {6, 0, both}} {
		mem := small().zero(1).flip(3, 0).image().put(t)
		l := openDamaged(t, mem)
		require.NoError(t, l.CutAt(c.at, c.prevTerm), c.at)
		for _, l := range []*Log{l, openDamaged(t, mem.CrashClone(0, 0))} {
			require.Equal(t, c.lost, lostRanges(l.Damage()), c.at)
			require.Equal(t, min(c.at-1, 1), l.Stats().LastTerm)
			require.NoError(t, errors.Join(l.StoreLog(entry(c.at, 2, 1)), l.Close()))
		}
	}
}

func TestAResetSetsNoIntactFileAside(t *testing.T) {
	for apart, d := range []*draft{small(), small().zero(1)} {
		mem := d.sealed(5, 6).image().put(t)
		l := openDamaged(t, mem)
		require.NoError(t, errors.Join(l.Reset(9, 1), l.Close()))
		require.Len(t, filesOf(t, mem).apart, apart)
	}
}

func TestACallThatNeedsANewMarkFailsWithItHoweverLateThatIs(t *testing.T) {
	rolling := entries(5, 5, 1, 7*blockData)
	for what, call := range map[string]func(*Log) error{
		"store":   func(l *Log) error { return l.StoreLogs(rolling) },
		"append":  func(l *Log) error { return errors.Join(l.AppendLogs(rolling), l.WaitDurable(5, nil)) },
		"behind":  func(l *Log) error { return errors.Join(l.AppendLogs(rolling), l.DeleteRange(1, 2)) },
		"give up": (*Log).GiveUp,
	} {
		synctest.Test(t, func(t *testing.T) {
			fsys := errfs.Wrap(small().image().put(t), nil)
			l := openWith(t, fsys, nil)
			require.NoError(t, l.CutAt(5, 0))
			fsys.Set(func(op errfs.Op) error {
				if op.Kind != errfs.Sync || !named(op, markName) {
					return nil
				}
				time.Sleep(time.Second / 2)
				return errBusy
			})
			require.ErrorIs(t, call(l), errBusy, what)
			require.EqualValues(t, 4, l.Durable(), what)
		})
	}
}

func TestALastEntryWhoseTermIsKnownMayBecomeAHole(t *testing.T) {
	mem := small().flip(4, 0).image().put(t)
	l := openDamaged(t, mem)
	require.NoError(t, errors.Join(l.LeaveHoles(5), l.StoreLog(entry(6, 1, 1)), l.Close()))
	got, _ := walked(mem)
	require.Equal(t, "12346 hole@1#5", got)
}
