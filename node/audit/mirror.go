package audit

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/calendar"
	"penstock/internal/vfs"
)

// The file is rotated at mirrorBytes. Rotated files are deleted by age and not by count, so that a flood cannot
// delete them. The quota limits how fast they grow.
const (
	mirrorBytes   = 32 << 20
	mirrorKeep    = 30 * 24 * time.Hour
	rotatedLayout = "20060102T150405.000Z"
)

// mirrorPage is the number of records read under one lock of the state machine.
const mirrorPage = 1000

// Mirror copies the audit trail to a local file, with one line per intent and one per outcome. The file can be
// shipped elsewhere, and removed at any time. All exported fields are required.
type Mirror struct {
	FS      vfs.FS
	Path    string
	Machine *fsm.Machine
	Logger  *slog.Logger

	last uint64              // number of the newest intent written
	open map[uint64]struct{} // written without their outcome
	read bool                // resume has read the existing file
	torn bool                // the last write failed and may have left a partial line
}

// Run copies until ctx ends.
func (m *Mirror) Run(ctx context.Context) {
	for {
		changed := m.Machine.Changed()
		if err := m.copy(); err != nil {
			m.Logger.Warn("cannot copy the audit trail to its file", "file", m.Path, "error", err)
		}

		select {
		case <-changed:
		case <-ctx.Done():
			_ = m.copy()
			return
		}

		// Pause between copies, because most applied entries are not audit records.
		select {
		case <-time.After(500 * time.Millisecond):
		case <-ctx.Done():
		}
	}
}

// copy appends the new records and fsyncs the file.
func (m *Mirror) copy() error {
	if !m.read {
		if err := m.resume(); err != nil {
			return err
		}
		m.read = true
	}

	next := cursor{last: m.last, open: maps.Clone(m.open)}
	lines := m.outcomes(nil, next.open)
	for {
		page := m.Machine.Audit(fsm.AuditQuery{After: next.last, Limit: mirrorPage})
		for _, r := range page {
			next.last = r.Seq

			// Write the intent as it was before its outcome, and then the outcome if there is one.
			closed := r
			r.Open = true
			r.Result = ""
			r.Detail = ""
			r.ClosedAt = 0
			lines = appendLine(lines, r, m.Machine.Calendar())
			if closed.Open {
				next.open[r.Seq] = struct{}{}
			} else {
				lines = appendLine(lines, closed, m.Machine.Calendar())
			}
		}
		if len(page) < mirrorPage {
			break
		}
	}

	if len(lines) > 0 {
		if m.torn {
			lines = append([]byte{'\n'}, lines...)
		}
		if err := m.append(lines); err != nil {
			m.torn = true
			return err // the next call writes all these lines again
		}
		m.torn = false
	}

	m.last, m.open = next.last, next.open
	return nil
}

// cursor is the state of the file after a successful write.
type cursor struct {
	last uint64
	open map[uint64]struct{}
}

// outcomes appends the outcomes of the intents in open. It removes closed and forgotten intents from open.
func (m *Mirror) outcomes(lines []byte, open map[uint64]struct{}) []byte {
	for _, seq := range slices.Sorted(maps.Keys(open)) {
		page := m.Machine.Audit(fsm.AuditQuery{After: seq - 1, Limit: 1})
		if len(page) == 1 && page[0].Seq == seq && page[0].Open {
			continue
		}
		if len(page) == 1 && page[0].Seq == seq {
			lines = appendLine(lines, page[0], m.Machine.Calendar())
		}
		delete(open, seq)
	}
	return lines
}

func appendLine(dst []byte, r fsm.AuditRecord, cal calendar.Calendar) []byte {
	b, err := json.Marshal(RecordOf(r, cal))
	if err != nil {
		return dst
	}
	return append(append(dst, b...), '\n')
}

// append writes lines to the mirror file and syncs it. It first rotates a file that is larger than mirrorBytes.
func (m *Mirror) append(lines []byte) (err error) {
	if info, err := m.FS.Stat(m.Path); err == nil && info.Size() > mirrorBytes {
		if err := m.rotate(time.Now()); err != nil {
			return err
		}
	}

	f, err := m.FS.OpenFile(m.Path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()

	if _, err := f.Write(lines); err != nil {
		return err
	}
	return f.Sync()
}

// rotate renames the file, and deletes the files that were rotated more than mirrorKeep ago.
func (m *Mirror) rotate(now time.Time) error {
	if err := m.FS.Rename(m.Path, m.Path+"."+now.UTC().Format(rotatedLayout)); err != nil {
		return err
	}

	dir := filepath.Dir(m.Path)
	files, err := m.FS.ReadDir(dir)
	for _, f := range files {
		suffix, ours := strings.CutPrefix(f.Name(), filepath.Base(m.Path)+".")
		at, parseErr := time.Parse(rotatedLayout, suffix)
		if ours && parseErr == nil && now.Sub(at) > mirrorKeep {
			err = errors.Join(err, m.FS.Remove(filepath.Join(dir, f.Name())))
		}
	}
	return err
}

// resume finds the last record in the file. It terminates a torn last line, so that the next line stays intact.
func (m *Mirror) resume() error {
	m.open = map[uint64]struct{}{}
	f, err := m.FS.Open(m.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	// A record has up to 1 MiB of changes, and JSON can escape one byte as six.
	const maxLineBytes = 8 << 20
	lines := bufio.NewScanner(f)
	lines.Buffer(nil, maxLineBytes)
	whole := true // the last line has its line break
	lines.Split(func(data []byte, atEOF bool) (n int, line []byte, err error) {
		if n, line, err = bufio.ScanLines(data, atEOF); n > 0 {
			whole = data[n-1] == '\n'
		}
		return n, line, err
	})

	for lines.Scan() {
		var a apitype.AuditRecord
		if json.Unmarshal(lines.Bytes(), &a) != nil {
			continue
		}
		m.last = max(m.last, a.Seq)
		if a.Open {
			m.open[a.Seq] = struct{}{}
		} else {
			delete(m.open, a.Seq)
		}
	}
	if err := errors.Join(lines.Err(), f.Close()); err != nil {
		return fmt.Errorf("read %s: %w", m.Path, err)
	}

	if !whole {
		return m.append([]byte{'\n'})
	}
	return nil
}
