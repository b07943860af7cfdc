package dlq

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"penstock/internal/delivery"
	"penstock/internal/vfs"
)

// notedName is the file with a copy of the noted replays. It has one line for each, in the form of a record without an event.
const notedName = "NOTED"

// SaveReplays copies the noted replays to a file, from which Open restores them after a crash. It does nothing if they are
// unchanged. Call it periodically from feature level 2 on, because 0.3.0 would never erase that file.
func (v *Volume) SaveReplays() error {
	v.replaysMu.Lock()
	defer v.replaysMu.Unlock()
	v.mu.Lock()
	defer v.mu.Unlock()

	if err := v.usable(); err != nil {
		return err
	}
	return v.saveReplays()
}

// saveReplays needs both v.replaysMu and v.mu.
func (v *Volume) saveReplays() error {
	// A response may quote its event, so it must not outlast the record.
	before := len(v.replays)
	v.replays = slices.DeleteFunc(v.replays, func(c Change) bool {
		_, held := v.index.at[hashID([]byte(c.ID))]
		return !held
	})
	v.replaysUnsaved = v.replaysUnsaved || len(v.replays) < before
	if !v.replaysUnsaved {
		return nil
	}

	if err := v.writeNoted(); err != nil {
		// An outdated copy may have responses that should be erased, and removing it needs no space.
		return fmt.Errorf("save failed replays: %w", errors.Join(err, v.removeNoted()))
	}
	v.replaysUnsaved = false
	return nil
}

func (v *Volume) writeNoted() (err error) {
	var lines []byte
	for _, c := range v.replays {
		r := Record{ID: c.ID, State: Dead, RedeliveryCount: c.RedeliveryCount, AttemptCount: c.AttemptCount, BatchEvents: c.BatchEvents}
		if c.Attempt != nil {
			r.Attempts = []delivery.Attempt{*c.Attempt}
		}
		if lines, err = r.AppendLine(lines); err != nil {
			return err
		}
	}
	if len(lines) == 0 {
		return v.removeNoted()
	}

	v.hasNoted = true
	return vfs.WriteFileAtomic(v.fs, v.path(notedName), lines, fileMode)
}

func (v *Volume) removeNoted() error {
	if !v.hasNoted {
		return nil
	}
	if err := v.fs.Remove(v.path(notedName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	v.hasNoted = false
	v.dirUnsynced = true
	return v.syncDirIfNeeded()
}

// restoreReplays notes the replays that an earlier process has saved. It skips damaged lines.
func (v *Volume) restoreReplays() error {
	lines, err := vfs.ReadFile(v.fs, v.path(notedName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	for line := range bytes.Lines(lines) {
		r, err := ParseLine(line)
		if err != nil {
			continue
		}

		c := Change{ID: r.ID, RedeliveryCount: r.RedeliveryCount, AttemptCount: r.AttemptCount, BatchEvents: r.BatchEvents}
		if len(r.Attempts) > 0 {
			c.Attempt = &r.Attempts[0]
		}
		v.replays = append(v.replays, c)
	}

	v.hasNoted = true
	v.replaysUnsaved = true
	return nil
}
