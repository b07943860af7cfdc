package dlq

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"penstock/internal/formats"
	"penstock/internal/vfs"
)

// recover cleans up the directory at startup. It removes interrupted rewrites, moves invalid lines to the
// quarantine, and seals the active file if any record remains in it.
//
// Unlike the log, the volume does not have to tell a torn write from damage, because it is only a copy. The replicated state
// knows which dead letters are open, and the log keeps their payloads.
//
// A crash during recovery can duplicate lines but loses none. The quarantine is durable before a file is
// rewritten, and a rewrite is durable before its original is deleted.
func (v *Volume) recover() error {
	entries, err := v.fs.ReadDir(v.dir)
	if err != nil {
		return err
	}

	// Clean up first, because a rewrite below uses the same temporary names.
	for _, e := range entries {
		if e.IsDir() && isOurs(e.Name()) {
			if err := v.moveAside(e.Name()); err != nil {
				return err
			}
		}
	}
	if err := v.removeLeftovers(entries); err != nil {
		return err
	}

	// The entries are sorted by name, so sealed files are loaded in numerical order.
	for _, e := range entries {
		number, ok := sealedNumber(e.Name())
		if !ok || !e.Type().IsRegular() {
			continue // a directory with such a name was moved aside above
		}

		s, err := v.scrub(number, e.Name(), e.Name())
		if err != nil {
			return err
		}
		v.next = number + 1
		if s.size > 0 {
			v.addSealed(s, number)
		}
	}

	return v.recoverActive()
}

// removeLeftovers removes the temporary files among the directory's entries. v.mu must be held once the volume is open, so that
// none of them is in use.
func (v *Volume) removeLeftovers(entries []fs.DirEntry) error {
	for _, e := range entries {
		if e.IsDir() || !isLeftover(e.Name()) {
			continue
		}
		if err := v.fs.Remove(v.path(e.Name())); err != nil {
			return err
		}
		v.log.Info("removed the temporary file of an interrupted rewrite", "file", e.Name())
	}
	return nil
}

// recoverActive turns the last process's active file into a sealed one. New records then start in a new file, so they can
// never be appended to a torn line.
func (v *Volume) recoverActive() error {
	if _, err := v.fs.Stat(v.path(activeName)); errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	// After a failed fsync, the page cache may show a record that is not on the disk. The last process may have ended
	// before it could cut that record off.
	if err := vfs.SyncAndDropCache(v.fs, v.path(activeName)); err != nil {
		return err
	}

	number := v.next
	if err := v.moveAside(sealedName(number)); err != nil {
		return err
	}

	s, err := v.scrub(number, activeName, sealedName(number))
	if err != nil {
		return err
	}
	if s.size > 0 {
		v.addSealed(s, number)
		v.log.Info("active dead-letter file sealed", "file", sealedName(number), "records", s.records)
	}
	return nil
}

// span is a range of bytes of a file.
type span struct{ from, to int64 }

// scrub durably moves a file's valid records to target and the rest to the quarantine. It deletes a file
// without valid records.
//
// On a full disk the invalid lines stay in the file, where readers skip them, because only an open volume can prune and so free
// the space.
func (v *Volume) scrub(number uint64, name, target string) (segment, error) {
	s := segment{number: number}
	var bad []span
	err := v.eachLine(name, -1, func(at span, line []byte, whole bool) error {
		if line != nil && whole {
			r, err := scanLine(line)
			if err == nil {
				v.count(&s, number, s.size, &r) // The offset is the one that it has once the bad lines are gone.
				s.size += at.to - at.from
				s.charge(channelOf(line), at.to-at.from)
				return nil
			}

			// A record from a newer version is not damaged, so fail the start instead of quarantining it.
			if errors.Is(err, formats.ErrOtherVersion) {
				return fmt.Errorf("%s at byte %d: %w", name, at.from, err)
			}
		}
		bad = append(bad, at)
		return nil
	})
	if err != nil {
		return s, fmt.Errorf("scan %s: %w", name, err)
	}

	// The bad lines must be durable in the quarantine before keep removes them from the file.
	copied := false
	if len(bad) > 0 {
		err := v.separate(name, target, s.size, bad)
		switch {
		case err == nil:
			copied = true
		case vfs.IsNoSpace(err) && !vfs.NoDescriptor(err):
			v.log.Error("invalid lines skipped, because there is no space to move them to the quarantine file", "file", name, "lines", len(bad))
			s.skip(bad)
			v.index.move(number, number, func(offset int64) int64 { return offsetAmong(bad, offset) })
		default:
			return s, fmt.Errorf("quarantine %d lines of %s: %w", len(bad), name, err)
		}
	}

	if err := v.keep(name, target, s.size, copied); err != nil {
		return s, fmt.Errorf("recover %s: %w", name, err)
	}
	return s, nil
}

// offsetAmong turns the offset that a line would have without the bad spans into the one that it has among them.
func offsetAmong(bad []span, offset int64) int64 {
	for _, b := range bad {
		if b.from > offset {
			break
		}
		offset += b.to - b.from
	}
	return offset
}

// separate durably copies a file's valid lines, which have good bytes, to the temporary file of target, and the bad ones to the
// quarantine. It leaves the file itself alone, and no temporary file after an error.
func (v *Volume) separate(name, target string, good int64, bad []span) error {
	if good == 0 {
		return v.quarantine(name, bad)
	}

	// The larger copy comes first, so that attempts on a nearly full disk don't fill the quarantine with duplicates.
	tmp := v.path(target + tmpSuffix)
	if err := v.copyWithout(name, tmp, bad); err != nil {
		return err
	}

	err := v.quarantine(name, bad)
	if err != nil {
		_ = v.fs.Remove(tmp) // If this fails too, the next prune removes it.
	}
	return err
}

// scanLine reads only the fields that the index needs, which is ten times as fast as ParseLine. It parses
// unusual lines in full, to distinguish damage from a newer version.
func scanLine(line []byte) (Record, error) {
	if id, state, ok := headOf(line); ok && checkLine(line) == nil {
		if at := timeOf(line); !at.IsZero() {
			return Record{ID: string(id), State: state, At: at, EmitterRef: emitterOf(line)}, nil
		}
	}
	return ParseLine(line)
}

// keep durably moves size bytes of lines from the file called name to the file called target. If copied is set, it takes them
// from the temporary file that separate has written.
func (v *Volume) keep(name, target string, size int64, copied bool) error {
	switch {
	case size == 0:
		if err := v.fs.Remove(v.path(name)); err != nil {
			return err
		}
	case copied:
		if err := v.fs.Rename(v.path(target+tmpSuffix), v.path(target)); err != nil {
			return err
		}
		if name != target {
			// The copy must be durable under its name before the original goes.
			if err := v.fs.SyncDir(v.dir); err != nil {
				return err
			}
			if err := v.fs.Remove(v.path(name)); err != nil {
				return err
			}
		}
	case name != target:
		// A process that was killed may have left whole lines that are not on disk yet.
		if err := v.syncFile(name); err != nil {
			return err
		}
		if err := v.fs.Rename(v.path(name), v.path(target)); err != nil {
			return err
		}
	default:
		return nil
	}
	return v.fs.SyncDir(v.dir)
}

func (v *Volume) syncFile(name string) error {
	f, err := v.fs.OpenFile(v.path(name), os.O_RDWR, fileMode)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// copyWithout writes a copy of a file that omits the bad spans to the path tmp.
func (v *Volume) copyWithout(name, tmp string, bad []span) (err error) {
	from, err := v.fs.Open(v.path(name))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, from.Close()) }()

	return v.writeTo(tmp, func(to vfs.File) error {
		info, err := from.Stat()
		if err != nil {
			return err
		}
		return copySpans(to, from, goodSpans(bad, info.Size()))
	})
}

// goodSpans returns the spans between the bad ones.
func goodSpans(bad []span, size int64) []span {
	var good []span
	var at int64
	for _, b := range bad {
		if b.from > at {
			good = append(good, span{at, b.from})
		}
		at = b.to
	}
	if size > at {
		good = append(good, span{at, size})
	}
	return good
}

func copySpans(to io.Writer, from io.ReaderAt, spans []span) error {
	for _, s := range spans {
		if _, err := io.Copy(to, io.NewSectionReader(from, s.from, s.to-s.from)); err != nil {
			return err
		}
	}
	return nil
}

// quarantine appends the spans byte for byte, each ended by a newline, and returns when they are durable.
func (v *Volume) quarantine(name string, bad []span) (err error) {
	from, err := v.fs.Open(v.path(name))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, from.Close()) }()

	to, err := v.fs.OpenFile(v.path(quarantineName), os.O_RDWR|os.O_CREATE, fileMode)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, to.Close()) }()
	end, err := to.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}

	// A part of a line would keep the last free space, and merge with the next one.
	defer func() {
		if err != nil {
			err = errors.Join(err, to.Truncate(end))
		}
	}()

	for _, b := range bad {
		if err := copySpans(to, from, []span{b}); err != nil {
			return err
		}

		// Terminate a torn line, so that it doesn't merge with the next one.
		var last [1]byte
		if _, err := from.ReadAt(last[:], b.to-1); err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if last[0] != '\n' {
			if _, err := to.Write([]byte{'\n'}); err != nil {
				return err
			}
		}
	}

	if err := to.Sync(); err != nil {
		return err
	}
	if err := v.fs.SyncDir(v.dir); err != nil {
		return err
	}

	v.metrics.quarantined.Add(float64(len(bad)))
	v.log.Error("moved invalid lines to the quarantine file", "file", name, "lines", len(bad))
	return nil
}
