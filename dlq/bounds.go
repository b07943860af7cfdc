package dlq

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"penstock/internal/vfs"
)

// Maintain writes the noted replays that are due, seals an old active file, compacts if there are many files, and notices
// deleted or changed files. Call it periodically, even while the volume is idle.
func (v *Volume) Maintain() error {
	var unwritten error
	if v.replaysDue() {
		unwritten = v.writeReplays(context.Background())
	}

	v.mu.Lock()
	defer v.mu.Unlock()

	if err := v.usable(); err != nil {
		return err
	}
	if err := v.maintainLocked(); err != nil {
		return fmt.Errorf("maintain dead-letter volume: %w", err)
	}
	return unwritten
}

func (v *Volume) usable() error {
	switch {
	case v.closed:
		return ErrClosed
	case v.unopened:
		return v.failing
	}
	return nil
}

// Failing returns the error that prevents writes, such as an I/O error or a full file system, or nil. ErrFull
// does not count. While the volume is failing, the node hands its emitters to other nodes.
func (v *Volume) Failing() error {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.failing
}

// Probe tests whether a failing volume works again by writing, fsyncing and removing a small file. It first
// opens the volume if Open could not.
func (v *Volume) Probe() error {
	v.mu.Lock()
	defer v.mu.Unlock()

	if v.closed {
		return ErrClosed
	}
	if v.unopened {
		if err := v.open(); err != nil {
			return fmt.Errorf("open dead-letter volume: %w", err)
		}

		// The volume counts as failing until the write below succeeds.
		v.failing = errors.New("the volume has not been written since it was opened")
	}
	if err := v.checkDirectory(); err != nil {
		return fmt.Errorf("open dead-letter volume: %w", err)
	}

	name := v.path(activeName + tmpSuffix)
	err := v.writeTo(name, func(f vfs.File) error {
		_, err := f.Write(make([]byte, 4096))
		return err
	})
	if err == nil {
		err = v.fs.Remove(name)
	}
	if err == nil {
		err = v.fs.SyncDir(v.dir)
	}
	if err != nil {
		v.failing = err
		return fmt.Errorf("probe dead-letter volume: %w", err)
	}

	v.markHealthy()
	return nil
}

// markHealthy records a successful write, which may be a probe or an append.
func (v *Volume) markHealthy() {
	if v.failing != nil {
		v.log.Info("dead-letter volume works again")
	}
	v.failing = nil
}

func (v *Volume) maintainLocked() error {
	if err := v.checkDirectory(); err != nil {
		return err
	}
	if err := v.checkActive(); err != nil {
		return err
	}
	if err := v.syncDirIfNeeded(); err != nil {
		return err
	}

	if v.broken {
		if err := v.repairActive(); err != nil {
			return err
		}
	}

	if v.active.size > 0 && v.cfg.Now().Sub(v.activeSince) >= v.cfg.SealAge {
		if err := v.sealActive(); err != nil {
			return err
		}
	}

	if err := v.refresh(); err != nil {
		return err
	}
	if len(v.sealed) > v.cfg.MaxFiles/2 {
		return v.compact()
	}
	return nil
}

// Losses counts how often the volume has found a file deleted, changed or damaged since Open. Each time, records may have
// gone that the caller should rebuild.
func (v *Volume) Losses() uint64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.losses
}

// refresh brings the index in line with the files that were deleted or changed externally.
func (v *Volume) refresh() error {
	for i := len(v.sealed) - 1; i >= 0; i-- {
		if err := v.checkSealed(i); err != nil {
			return err
		}
	}
	return v.checkActive()
}

// checkSealed detects that the i-th sealed file was deleted or changed externally. It may remove the file from v.sealed.
func (v *Volume) checkSealed(i int) error {
	s := &v.sealed[i]
	name := sealedName(s.number)
	info, err := v.fs.Stat(v.path(name))
	if err != nil {
		return v.vanished(i, err)
	}
	if s.matches(info) {
		return nil
	}

	if info.IsDir() {
		if err := v.moveAside(name); err != nil {
			return err
		}
		return v.vanished(i, fs.ErrNotExist)
	}

	v.log.Warn("dead-letter file was changed externally or is damaged", "file", name, "bytes", info.Size(), "expected", s.size)
	return v.rescan(i)
}

// rescan reads the i-th sealed file again, as Open does. It removes the file if no valid record is left.
func (v *Volume) rescan(i int) error {
	number := v.sealed[i].number
	name := sealedName(number)
	v.sealed[i].damaged = true // so that the next check tries again after an error
	v.forget(number)

	s, err := v.scrub(number, name, name)
	if err != nil {
		return err
	}

	if s.size == 0 {
		v.sealed = slices.Delete(v.sealed, i, i+1)
	} else {
		s.modified = v.modTime(name)
		v.sealed[i] = s
	}
	return v.reindex()
}

// noteDamage has the next check read a file again. A bad disk changes neither the size nor the time of a file, so only a
// reader can find such damage.
func (v *Volume) noteDamage(number uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()

	if number == v.next && v.active.size > 0 {
		v.active.damaged = true
	}
	for i := range v.sealed {
		if v.sealed[i].number == number {
			v.sealed[i].damaged = true
		}
	}
}

// forget removes a file's records from the index, because the file may no longer have them.
func (v *Volume) forget(number uint64) {
	v.index.dropFile(number)
	v.losses++
}

// vanished forgets the i-th sealed file if err is fs.ErrNotExist, and returns err otherwise.
func (v *Volume) vanished(i int, err error) error {
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	gone := v.sealed[i]
	v.log.Warn("dead-letter file was deleted externally", "file", sealedName(gone.number), "records", gone.records)
	v.sealed = slices.Delete(v.sealed, i, i+1)
	v.forget(gone.number)
	return v.reindex()
}

// reindex makes superseded records visible again if the records that replaced them are gone.
func (v *Volume) reindex() error {
	for i := range v.sealed {
		s := &v.sealed[i]
		if s.replaced == 0 {
			continue
		}

		s.replaced = 0
		err := v.eachLine(sealedName(s.number), -1, func(at span, line []byte, whole bool) error {
			if id, state, ok := headOf(line); ok && whole && checkLine(line) == nil {
				h := hashID(id)
				if latest, held := v.index.at[h]; !held || latest.number() == s.number {
					v.index.put(h, newIndexEntry(s.number, at.from, state))
				} else {
					s.replaced++
				}
			}
			return nil
		})
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// activeReplaced reports whether the open active file has lost its name, as after sed -i.
func (v *Volume) activeReplaced() bool {
	return v.file != nil && errors.Is(v.place.CheckFile(v.fs.Stat, v.path(activeName), v.file), vfs.ErrMisplaced)
}

// checkActive detects an externally deleted, replaced or changed active file, where appends would be lost.
func (v *Volume) checkActive() error {
	if v.active.size == 0 {
		return nil
	}

	info, err := v.fs.Stat(v.path(activeName))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		v.log.Warn("active dead-letter file was deleted externally", "records", v.active.records)
	case err != nil:
		return err
	case v.broken && info.Size() >= v.active.size:
		return nil // A failed write explains the rest, which repairActive cuts off.
	case v.active.matches(info) && !v.activeReplaced():
		return nil
	default:
		v.log.Warn("active dead-letter file was changed externally or is damaged", "bytes", info.Size(), "expected", v.active.size)
	}

	if err := v.closeFile(); err != nil {
		v.log.Debug("close active dead-letter file", "error", err)
	}
	v.active = segment{}
	v.forget(v.next)

	if info != nil && info.IsDir() {
		err = v.moveAside(activeName)
	} else {
		err = v.recoverActive()
	}
	if err != nil {
		// The next append overwrites the file, so the records that were read from it must not count.
		v.forget(v.next)
		return err
	}
	return v.reindex()
}

// compact removes superseded records and merges small adjacent files, so that files sealed by age do not use
// up max_files.
func (v *Volume) compact() error {
	for i := len(v.sealed) - 1; i >= 0; i-- {
		// Skipped lines must go too, because a merge would join a torn one with the next record.
		if v.sealed[i].replaced == 0 && !v.sealed[i].skipped {
			continue
		}
		if err := v.rewriteSealed(i, func([]byte) edit { return edit{} }); err != nil {
			return err
		}
	}

	for i := 0; i+1 < len(v.sealed); {
		if v.sealed[i].size+v.sealed[i+1].size > v.cfg.SegmentBytes {
			i++
			continue
		}
		if err := v.merge(i); err != nil {
			return fmt.Errorf("merge dead-letter files: %w", err)
		}
	}
	return nil
}

// merge joins the i-th sealed file into the next one. The result is durable before the older file is deleted,
// so a crash only leaves harmless duplicates.
func (v *Volume) merge(i int) error {
	older, newer := v.sealed[i], v.sealed[i+1]
	tmp := v.path(sealedName(newer.number) + tmpSuffix)
	err := v.writeTo(tmp, func(to vfs.File) error {
		return errors.Join(v.copyFile(to, older), v.copyFile(to, newer))
	})
	if err != nil {
		return err
	}
	if err := v.fs.Rename(tmp, v.path(sealedName(newer.number))); err != nil {
		return err
	}

	// From here on the newer file also contains every record of the older one.
	v.index.move(newer.number, newer.number, func(offset int64) int64 { return older.size + offset })
	v.index.move(older.number, newer.number, func(offset int64) int64 { return offset })

	newer.damaged = newer.damaged || older.damaged
	newer.size += older.size
	newer.modified = v.modTime(sealedName(newer.number))
	newer.records += older.records
	newer.replaced += older.replaced
	for channel, bytes := range older.channels {
		newer.charge(channel, bytes)
	}
	for ref := range older.emitters {
		newer.noteEmitter(ref)
	}
	newer.oldestDead = oldest(older.oldestDead, newer.oldestDead)
	newer.oldestPoisoned = oldest(older.oldestPoisoned, newer.oldestPoisoned)
	v.sealed[i].replaced = older.records
	v.sealed[i+1] = newer

	v.dirUnsynced = true
	if err := v.syncDirIfNeeded(); err != nil {
		return err
	}

	if err := v.fs.Remove(v.path(sealedName(older.number))); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	v.sealed = slices.Delete(v.sealed, i, i+1)
	v.dirUnsynced = true
	return v.syncDirIfNeeded()
}

func (v *Volume) copyFile(to vfs.File, s segment) error {
	from, err := v.fs.Open(v.path(sealedName(s.number)))
	if err != nil {
		return err
	}
	return errors.Join(copySpans(to, from, []span{{0, s.size}}), from.Close())
}

// oldest returns the earlier of two times, ignoring a zero one.
func oldest(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}

// bytes returns the size of all record files.
func (v *Volume) bytes() int64 {
	n := v.active.size
	for _, s := range v.sealed {
		n += s.size
	}
	return n
}

func (v *Volume) nameOf(number uint64) string {
	if number == v.next {
		return activeName
	}
	return sealedName(number)
}

func (v *Volume) isLatest(id string, number uint64) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	p, ok := v.index.at[hashID([]byte(id))]
	return ok && p.number() == number
}
