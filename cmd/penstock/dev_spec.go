package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"penstock/client"
	"penstock/internal/loop"
	"penstock/internal/spec/review"
)

const (
	// devPollInterval is how often the files are read. A change counts once two readings in a row agree, because an editor
	// may remove or truncate a file before it writes the new content.
	devPollInterval = 250 * time.Millisecond

	// devRetryInterval is how often files that could not be applied are tried again, since the cause may be in the cluster.
	devRetryInterval = 3 * time.Second
)

// devSpec keeps a development cluster in step with the files of "dev -f". It is not safe for concurrent use.
type devSpec struct {
	app     *app
	paths   []string
	options client.PutOptions
	secrets *devSecrets

	removeSources bool

	loaded   devReading    // the latest reading that was loaded, even if it was invalid
	declared []declaration // from the latest valid reading
	applied  []string      // the channels of the latest reading that the cluster accepted
}

// devReading is the content of all watched files at one moment.
type devReading struct{ channels, variables []channelFile }

func (r devReading) equal(other devReading) bool {
	same := func(a, b channelFile) bool {
		return a.path == b.path && a.text == b.text && (a.err == nil) == (b.err == nil)
	}
	return slices.EqualFunc(r.channels, other.channels, same) && slices.EqualFunc(r.variables, other.variables, same)
}

func newDevSpec(a *app, o devOptions) *devSpec {
	return &devSpec{
		app:           a,
		paths:         o.files,
		options:       client.PutOptions{Discard: o.discard},
		secrets:       newDevSecrets(),
		removeSources: o.removeSources,
	}
}

func (s *devSpec) names() []string {
	return mapSlice(s.declared, func(d declaration) string { return d.Name })
}

// read opens the files by name each time, so it follows renames and replaced links.
func (s *devSpec) read() devReading {
	paths, err := findChannelFiles(s.paths)
	if err != nil {
		return devReading{channels: []channelFile{{err: err}}}
	}
	return devReading{channels: mapSlice(paths, s.readFile), variables: mapSlice(s.app.variables.files, s.readFile)}
}

func (s *devSpec) readFile(path string) channelFile {
	info, err := os.Stat(path)
	if path == "-" || (err == nil && !info.Mode().IsRegular()) {
		return channelFile{path: path, err: fmt.Errorf("%s: want a regular file, because dev watches it for changes", path)}
	}
	return s.app.loadChannelFile(path)
}

// load validates a reading, and allows its secrets. It needs no cluster.
func (s *devSpec) load(reading devReading) error {
	s.loaded = reading

	for _, file := range reading.variables {
		if file.err != nil {
			return file.err
		}
	}
	if err := s.app.variables.load(); err != nil {
		return err
	}

	declared, err := s.app.parseChannelFiles(reading.channels)
	if err != nil {
		return err
	}
	if err := s.secrets.allow(declared); err != nil {
		return err
	}
	s.declared = declared
	return nil
}

// watch loads the files and calls apply after each change, until ctx ends.
func (s *devSpec) watch(ctx context.Context, apply func() error) {
	previous := s.loaded
	var failedAt time.Time
	var lastReported string

	for loop.Sleep(ctx, devPollInterval) {
		reading := s.read()
		settled := reading.equal(previous)
		previous = reading

		changed := !reading.equal(s.loaded)
		retryDue := !failedAt.IsZero() && time.Since(failedAt) >= devRetryInterval
		if !settled || (!changed && !retryDue) {
			continue
		}

		err := s.load(reading)
		if err == nil {
			err = apply()
		}
		if err == nil || ctx.Err() != nil {
			failedAt = time.Time{}
			continue
		}

		failedAt = time.Now()

		// A retry can fail for a new reason, such as a mistake that the cluster couldn't check while it had no leader.
		if changed || err.Error() != lastReported {
			lastReported = err.Error()
			s.app.notef("%v\nnot applied; the last good spec stays in effect", err)
		}
	}
}

// apply sends the loaded channels to the cluster, which checks all of them before the first one changes.
func (s *devSpec) apply(ctx context.Context, c *client.Client) error {
	steps, err := planChannels(ctx, c, s.declared, false, nil)
	if err != nil {
		return err
	}

	diff, err := previewSteps(ctx, c, steps, s.options)
	if err != nil {
		return s.locate(err)
	}
	for _, preview := range diff.Channels {
		if preview.Rejected != "" {
			return s.locate(&channelError{preview.Name, errors.New(preview.Rejected + "; to drop them, restart `penstock dev` with --discard")})
		}
		if refusals := review.SourceRefusals(review.RemovedSources(preview)); len(refusals) > 0 && !s.removeSources {
			err := fmt.Errorf("the channel %s; if that is intended, restart `penstock dev` with --remove-sources", refusals[0].Text)
			return s.locate(&channelError{preview.Name, err})
		}
	}

	// The plan deletes nothing, so each step has a preview at the same index.
	for i, step := range steps {
		preview := diff.Channels[i]
		applied, isUnchanged := diff.unchanged[step.name]
		if !isUnchanged {
			if applied, err = putPreviewed(ctx, c, step, preview, s.options); err != nil {
				return s.locate(&channelError{step.name, err})
			}
		}

		if applied.Changed {
			s.app.notef("channel %s: %s", step.name, withLosses(resultOf(applied), applied))
		}
		if preview.Version > 0 {
			for _, change := range preview.Changes {
				printChange(s.app.stderr, change)
			}
		}
	}

	s.app.printPreviewWarnings(diff)
	if len(steps) > 0 && !diff.Drift {
		s.app.notef("the channels are up to date")
	}
	s.noteUndeclared()
	return nil
}

// noteUndeclared reports the channels that have left the files. They stay, because undoing an edit couldn't bring back their
// events.
func (s *devSpec) noteUndeclared() {
	names := s.names()
	for _, name := range s.applied {
		if !slices.Contains(names, name) {
			s.app.notef("channel %s is no longer in a file, but keeps running until you run `penstock channel delete %s`", name, name)
		}
	}
	s.applied = names
}

// locate adds the file and the line to the cluster's rejection of a channel.
func (s *devSpec) locate(err error) error {
	failed, ok := errors.AsType[*channelError](err)
	if !ok {
		return err
	}

	message := failed.err.Error()
	if problem, responded := client.AsProblem(err); responded {
		message = cmp.Or(problem.Detail, message)
	}
	return s.declared[slices.Index(s.names(), failed.channel)].locate(message)
}
