package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"penstock/internal/humanize"
	"penstock/internal/spec"
	"penstock/internal/tool/feed"
)

func (a *app) sendCommand() *cobra.Command {
	var cfg feed.Config
	var rate string
	var skipInvalid bool
	maxBytes := "1MiB"
	c := &cobra.Command{
		Use:   "send CHANNEL [FILE...]",
		Short: "Send events from files or standard input",
		Long: `Send events to a channel, from files or from standard input (no file, or -). The input is JSON Lines, or any
JSON values one after the other, and may be compressed with gzip. Each value is one event, except that an array
of CloudEvents stands for its elements. CloudEvents are passed through unchanged.

The command stops at the first invalid event. With --skip-invalid, it reports each one, sends the others, and
exits with 1. --dry-run reports them too, but sends nothing.

After a temporary failure or an unknown outcome, the request is retried with the same ids. A file that you
send twice within the dedup window is accepted once, unless you use --fresh, or change the file, --rate or the
batch limits in between. Events from standard input get new ids on each run.

With --source, the offset in the input is committed together with the events, and the next run resumes there:

  tail -f -n +1 app.log | penstock send orders --source app

A last line without a newline then waits for the next run, unless you use --close. If the offset goes back, as
in a restore, the command stops. Run it again, and it resends the lost lines.

An event isn't delivered if the channel already has its id with different content, or if its producer has cancelled it.
The rest of the input is still sent, and the exit code is then 1. The exit code is 5 if there was nothing to send.`,
		Args: args(cobra.MinimumNArgs(1)),
		RunE: func(cmd *cobra.Command, list []string) error {
			var size spec.Size
			if err := size.UnmarshalText([]byte(maxBytes)); err != nil || size <= 0 || size > 1<<30 {
				return usageError{fmt.Errorf("--batch-bytes %q: want a size with a unit, such as 1MiB", maxBytes)}
			}
			if cfg.Source == "" && (cfg.Partition != "" || cfg.Close) {
				return usageError{errors.New("--partition and --close require --source")}
			}
			if cfg.Source != "" && len(list) > 2 {
				return usageError{errors.New("--source allows only one input; send each file separately, with its own source or partition")}
			}

			if rate != "" {
				limit, err := spec.ParseRate(rate)
				if err != nil {
					return usageError{fmt.Errorf("--%w", err)}
				}
				if !cfg.DryRun {
					cfg.Interval = limit.Interval()
				}
			}

			cfg.Channel = list[0]
			cfg.MaxBytes = int(size)
			return a.send(cmd.Context(), cfg, list[1:], skipInvalid)
		},
	}

	f := c.Flags()
	f.StringVar(&cfg.Source, "source", "", "name under which the offset is stored, so that the next run can resume")
	f.StringVar(&cfg.Partition, "partition", "", "partition of the source (default 0)")
	f.BoolVar(&cfg.Close, "close", false, "mark the source as closed after the last event")
	f.BoolVar(&cfg.Fresh, "fresh", false, "use new ids, so that events sent before are accepted again")
	f.StringVar(&cfg.EventSource, "event-source", "", "source attribute of plain JSON (default: the channel's)")
	f.StringVar(&cfg.EventType, "event-type", "", "type attribute of plain JSON (default: the channel's)")
	f.StringVar(&cfg.EventKey, "event-key", "", "order key of plain JSON (default: from the channel's key_from)")
	f.BoolVar(&cfg.DryRun, "dry-run", false, "check the events against the channel and count them, without sending any")
	f.BoolVar(&skipInvalid, "skip-invalid", false, "report invalid events and send the others; the exit code is then 1")
	f.StringVar(&rate, "rate", "", "maximum number of events, such as 100/s")
	f.StringVar(&maxBytes, "batch-bytes", maxBytes, "maximum size of one request")
	f.IntVar(&cfg.MaxEvents, "batch-events", 1000, "maximum number of events in one request")
	f.DurationVar(&cfg.RetryFor, "retry-for", 2*time.Minute, "how long to retry one request before giving up")
	return c
}

func (a *app) send(ctx context.Context, cfg feed.Config, files []string, skipInvalid bool) error {
	c, err := a.connect()
	if err != nil {
		return err
	}
	defer c.Close()

	ctx, cancel := interruptible(ctx)
	defer cancel()

	var sender feed.Sender = c
	if cfg.DryRun {
		if sender, err = a.newDrySender(ctx, c, cfg.Channel); err != nil {
			return err
		}
	}

	progress := a.progress()
	cfg.Progress = showSent(progress, inputSize(files), cfg.DryRun)
	cfg.Waiting = a.showStall(progress, cfg.RetryFor)
	cfg.OneArray = func(name string) {
		progress.end()
		a.noteOneArray(name)
	}
	if skipInvalid || cfg.DryRun {
		cfg.Skip = func(invalid *feed.LineError) {
			progress.end()
			a.notef("%s", sanitize(invalid.Error()))
		}
	}
	f := feed.New(cfg, sender)

	if len(files) == 0 {
		files = []string{"-"}
	}
	var failed error
	for _, file := range files {
		if file == "-" {
			failed = f.Stream(ctx, "standard input", a.input(ctx))
		} else {
			failed = f.File(ctx, file)
		}
		if failed != nil {
			break
		}
	}
	progress.end()

	return a.reportSend(f.Summary(), cfg, failed)
}

func (a *app) noteOneArray(name string) {
	a.notef("warning: %s holds one JSON array, which counts as a single event; %s", name, feed.SplitAdvice)
}

// errNothingSent has its own exit code. The command keeps no state, so only the caller knows whether an earlier
// run sent this input, or whether another producer moved the offset.
var errNothingSent = errors.New("nothing was sent")

func (a *app) reportSend(s feed.Summary, cfg feed.Config, failed error) error {
	if s.Resumed != "" {
		a.notef("penstock: skipped the input up to %s (byte:record), the committed offset of source %q; "+
			"a different input needs its own --source or --partition", s.Resumed, cfg.Source)
	}
	if s.Unfinished > 0 {
		a.notef("penstock: line %d was not sent, because it is incomplete or has no newline yet; if the input is complete, use --close", s.Unfinished)
	}

	if s.Skipped > 0 {
		verb := "skipped"
		if cfg.DryRun {
			verb = "found"
		}
		failed = errors.Join(failed, fmt.Errorf("%s %s", verb, humanize.Count(s.Skipped, "invalid event")))
	}

	switch {
	case failed != nil && s.Sent+s.Unknown+s.Skipped == 0:
		// Omit the summary, because a row of zeros would look like a result.
		return failed
	case failed != nil:
	case s.Sent == 0 && s.Unfinished > 0:
		failed = errNothingSent
	case s.Sent == 0 && s.Resumed != "":
		failed = fmt.Errorf("%w: the input has no events after that offset; "+
			"if you did not send it before, another producer is using this source", errNothingSent)
	case s.Sent == 0:
		failed = fmt.Errorf("%w: the input is empty", errNothingSent)
	}

	// Report conflicts beside any other failure, because a run that resumes from the offset will not see them again.
	if s.Conflicts > 0 {
		dropped := fmt.Errorf("%d of %d events will not be delivered, because different or cancelled events already have their ids", s.Conflicts, s.Sent)
		failed = errors.Join(failed, dropped)
	}

	if cfg.DryRun {
		return errors.Join(failed, a.printDryRun(s))
	}
	return errors.Join(failed, a.print(s, func(w io.Writer) {
		row(w, "SENT", "ACCEPTED", "DUPLICATES", "POISONED", "RETRIES", "UNKNOWN", "LAST INDEX")
		row(w, s.Sent, s.Accepted, s.Duplicates, s.Poisoned, s.Retries, s.Unknown, s.LastIndex)
	}))
}

// input returns standard input, wrapped so that reads return once ctx is done, because a terminal or a pipe may block
// forever.
func (a *app) input(ctx context.Context) io.Reader {
	if f, ok := a.stdin.(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
			// A regular file never blocks.
			return f
		}
	}
	return &cancellableReader{ctx: ctx, from: a.stdin}
}

// cancellableReader abandons a blocked read when its context is done.
type cancellableReader struct {
	ctx  context.Context
	from io.Reader
	b    []byte // private, because an abandoned read may still write to it
}

func (r *cancellableReader) Read(p []byte) (int, error) {
	if len(r.b) < len(p) {
		r.b = make([]byte, len(p))
	}

	var n int
	var err error
	read := make(chan struct{})
	go func() {
		n, err = r.from.Read(r.b[:len(p)])
		close(read)
	}()

	select {
	case <-read:
		return copy(p, r.b[:n]), err
	case <-r.ctx.Done():
		return 0, r.ctx.Err()
	}
}

// inputSize returns the total size of the files, or 0 if one of them is empty or of unknown size.
func inputSize(files []string) (total uint64) {
	for _, file := range files {
		size := regularSize(os.Stat(file))
		if size == 0 || file == "-" || strings.HasSuffix(file, ".gz") {
			return 0
		}
		total += size
	}
	return total
}

// showSent returns a callback that shows the progress of sending. It adds one byte per event for the newline. After a
// resume it omits the bar, because it does not know how much of the input is left.
func showSent(p *progress, total uint64, dryRun bool) func(feed.Summary) {
	verb := "sent"
	if dryRun {
		verb = "checked"
	}

	return func(s feed.Summary) {
		if s.Resumed != "" {
			total = 0
		}
		p.show(s.Bytes+s.Sent, total, fmt.Sprintf("%s %s, %s, %s/s, %d retries", verb,
			humanize.Count(s.Sent, "event"), humanize.Bytes(s.Bytes), humanize.Rate(p.perSecond(s.Sent)), s.Retries))
	}
}

// showStall returns a callback that occasionally prints why sending is stalled. It ignores the first failures.
func (a *app) showStall(p *progress, limit time.Duration) func(error) {
	var tries int
	var lastPrinted time.Time
	return func(err error) {
		tries++
		if tries < 3 || time.Since(lastPrinted) < 10*time.Second {
			return
		}

		lastPrinted = time.Now()
		p.end()
		a.notef("penstock: retrying for up to %s: %v%s", limit, err, a.hint(err))
	}
}
