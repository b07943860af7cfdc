package channelrestore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/internal/newfile"
	"penstock/node/storage/backup/salvage"
)

// Report describes what a restore found in the backup.
type Report struct {
	Channel  string          `json:"channel"`
	DryRun   bool            `json:"dry_run"`
	Index    uint64          `json:"index"`
	At       time.Time       `json:"at"`
	Emitters []EmitterReport `json:"emitters"`

	// Total counts the events to restore, and Earlier those that an earlier run has committed.
	Total   uint64 `json:"total"`
	Earlier uint64 `json:"earlier"`

	Bytes          uint64 `json:"bytes"` // of all events, uncompressed
	DeadLetterFile string `json:"dead_letter_file,omitempty"`

	// ResendFile has only the events of the dead letters, in the form that "penstock send" takes.
	ResendFile string `json:"resend_file,omitempty"`
}

// EmitterReport counts the deliveries of one emitter.
type EmitterReport struct {
	Name        string `json:"name"`
	Restored    uint64 `json:"restored"`
	Skipped     uint64 `json:"skipped"`
	DeadLetters uint64 `json:"dead_letters"`
}

func (r *Report) emitter(name string) *EmitterReport {
	return &r.Emitters[slices.IndexFunc(r.Emitters, func(e EmitterReport) bool { return e.Name == name })]
}

// survey counts the deliveries, and exports the dead letters unless this is a dry run.
func (r *Restore) survey(ctx context.Context, old *salvage.Channel) (*Report, error) {
	report := &Report{Channel: r.Channel, DryRun: r.DryRun, Emitters: []EmitterReport{}}
	report.Index, report.At = old.Moment()
	for _, e := range old.Emitters {
		report.Emitters = append(report.Emitters, EmitterReport{Name: e.Emitter})
	}

	if r.DryRun {
		return report, r.count(ctx, old, report, io.Discard, io.Discard)
	}

	// Files with these names are from an earlier run for the same moment, so they have the same content.
	id := old.RestoreID()[:8]
	letterFile := filepath.Join(r.Directory, fmt.Sprintf("%s-dead-letters-%s.ndjson", r.Channel, id))
	resendFile := filepath.Join(r.Directory, fmt.Sprintf("%s-resend-%s.ndjson", r.Channel, id))
	for _, file := range []string{letterFile, resendFile} {
		if err := os.Remove(file); err != nil && !errors.Is(err, os.ErrNotExist) {
			return nil, err
		}
	}

	err := newfile.Write(letterFile, func(letters io.Writer) error {
		return newfile.Write(resendFile, func(events io.Writer) error {
			return r.count(ctx, old, report, letters, events)
		})
	})
	if err != nil {
		return nil, err
	}

	if !slices.ContainsFunc(report.Emitters, func(e EmitterReport) bool { return e.DeadLetters > 0 }) {
		return report, errors.Join(os.Remove(letterFile), os.Remove(resendFile))
	}
	report.DeadLetterFile = letterFile
	report.ResendFile = resendFile
	return report, nil
}

// count fills in the report's totals, and writes dead letters and poison events to letters as NDJSON. It also writes their bare
// events to events, because a tool that extracted them from the letters might round their numbers.
func (r *Restore) count(ctx context.Context, old *salvage.Channel, report *Report, letters, events io.Writer) error {
	encoder := json.NewEncoder(letters)
	encoder.SetEscapeHTML(false)
	written := map[event.Position]bool{}
	export := func(l salvage.Letter) error {
		report.emitter(l.Emitter).DeadLetters++
		if err := encoder.Encode(l); err != nil {
			return err
		}

		// A resent event reaches every emitter, so one line is enough even if it failed at several.
		if written[l.Position] {
			return nil
		}
		written[l.Position] = true
		_, err := fmt.Fprintf(events, "%s\n", l.Event)
		return err
	}
	if err := old.DeadLetters(ctx, export); err != nil {
		return err
	}

	bar := r.Terminal.NewBar()
	defer bar.End()
	err := old.Pending(ctx, func(d salvage.Delivery) error {
		switch d.Fate {
		case salvage.Poison:
			return export(d.AsLetter())
		case salvage.Attempted:
			report.emitter(d.Emitter.Emitter).Skipped++
		default:
			report.emitter(d.Emitter.Emitter).Restored++
		}
		return nil
	})
	if err != nil {
		return err
	}

	return old.Copies(ctx, func(e apitype.RestoredEvent) error {
		report.Total++
		report.Bytes += uint64(len(e.Event))
		bar.Show(report.Total, 0, fmt.Sprintf("found %d pending events", report.Total))
		return nil
	})
}
