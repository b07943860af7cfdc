// Package collect reads the files that a stopped node has left: those of file emitters, and its dead letters. A missing
// directory has none.
package collect

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"

	"penstock/internal/vfs"
	"penstock/jepsen/check"
	"penstock/jepsen/client"
)

// Files adds the files of one emitter on one node to final.
func Files(final *check.Final, fsys vfs.FS, node, emitter, dir string) error {
	return walk(fsys, dir, func(name string, data []byte) {
		if strings.HasPrefix(name, ".") {
			return // a temporary file of an attempt that was cut off
		}

		out := check.FileOut{Node: node, Emitter: emitter, Name: name, Sum: client.Sum(data)}
		for line := range bytes.SplitSeq(bytes.TrimSuffix(data, []byte("\n")), []byte("\n")) {
			var e struct {
				ID, Source string
				Data       json.RawMessage
			}
			if err := json.Unmarshal(line, &e); err != nil {
				out.Events = append(out.Events, fmt.Sprintf("unreadable line %.60q", line))
				out.Sums = append(out.Sums, "")
				continue
			}
			out.Events = append(out.Events, e.Source+" "+e.ID)
			out.Sums = append(out.Sums, client.Sum(e.Data))
		}

		final.Files = append(final.Files, out)
	})
}

// DeadLetters adds the lines of one node's dead-letter volume to final. An incomplete line is marked as torn, wherever it
// is in the file.
func DeadLetters(final *check.Final, fsys vfs.FS, node, dir string) error {
	return walk(fsys, dir, func(name string, data []byte) {
		if !strings.Contains(name, "jsonl") {
			return
		}

		for text := range bytes.Lines(data) {
			d := check.DeadRecord{Node: node, File: name}
			var line struct {
				ID, Emitter, State string
				Event              struct{ ID, Source string }
				Data               json.RawMessage
			}
			if err := json.Unmarshal(text, &line); err != nil {
				d.Torn = true
			} else if line.Event.ID == "" {
				continue // a header line
			} else if line.State == "parked" {
				continue // The event is still pending, so its record must not excuse a missing delivery.
			}

			d.ID = line.ID
			d.Emitter = line.Emitter
			d.Event = line.Event.Source + " " + line.Event.ID
			d.Sum = client.Sum(line.Data)
			final.DeadRecords = append(final.DeadRecords, d)
		}
	})
}

// walk visits each regular file below dir.
func walk(fsys vfs.FS, dir string, visit func(name string, data []byte)) error {
	entries, err := fsys.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		if e.IsDir() {
			err = errors.Join(err, walk(fsys, path, visit))
		} else if e.Type().IsRegular() {
			data, readErr := vfs.ReadFile(fsys, path)
			visit(e.Name(), data)
			err = errors.Join(err, readErr)
		}
	}
	return err
}
