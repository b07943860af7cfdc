package routing

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"math"
	"time"

	"penstock/event"
	"penstock/internal/calendar"
	"penstock/internal/expr"
	"penstock/internal/limit/cores"
	"penstock/internal/spec"
	"penstock/node/storage/logread"
)

// A sample ends at the first of these limits.
const (
	sampleEvents = 2000
	sampleBytes  = 8 << 20 // of the requests that its events keep in memory
	sampleTime   = 250 * time.Millisecond
)

// Sample is a channel's latest events that filters decide, newest first. It is not safe for concurrent use.
type Sample []SampledEvent

// SampledEvent is parsed at most once, however many selections are tried.
type SampledEvent struct {
	Type     string
	position event.Position
	input    *expr.Input
}

// ReadSample reads the events up to the log index applied. After an error it returns those that it has.
func ReadSample(ctx context.Context, reader *logread.Reader, channelIndex, applied uint64, cal calendar.Calendar) (sample Sample) {
	ctx, cancel := context.WithTimeout(ctx, sampleTime)
	defer cancel()

	in := logread.Range{ChannelIndex: channelIndex, Lowest: channelIndex, Until: math.MaxInt64}
	var request *logread.Request
	bytes := 0
	for at := (event.Position{Index: applied + 1}); !at.IsZero() && ctx.Err() == nil; {
		items, next, err := reader.Before(ctx, in, at)
		if err != nil {
			return sample
		}

		for _, it := range items {
			if len(sample) == sampleEvents || (bytes >= sampleBytes && it.Request != request) {
				return sample
			}

			e, err := it.Request.Event(it.I)
			if err != nil {
				return sample
			}
			if it.Request != request {
				request = it.Request
				bytes += request.KeptAlive()
			}

			if e.Addressees() == "" && request.Envelope(it.I).Flags&event.FlagPoison == 0 {
				input := expr.NewInput(e).CommittedAt(cal.LimitFrom(request.StampOf(it.I)))
				sample = append(sample, SampledEvent{e.Type, it.Position(), input})
			}
		}
		at = next
	}
	return sample
}

// Try runs a selection on a sample. It takes one long turn on the worker of the searches, so it delays no channel, and an
// expensive filter sees only the newest events. It fails if ctx ends first, or like expr.Compile.
func (w *Workers) Try(ctx context.Context, s spec.Selection, sample Sample) (*expr.Trial, error) {
	var trial *expr.Trial
	err := w.inLongTurn(ctx, func() (err error) {
		if trial, err = expr.NewTrial(s); err != nil {
			return err
		}
		for e := range sample.inTime() {
			trial.Add(e.input)
		}
		return nil
	})
	return trial, err
}

// TransformTrial counts the sampled events that an emitter selects, and those among them for which its transform fails.
type TransformTrial struct {
	Selected, Failures int
	Reason             string // of the newest failure
}

// TryTransform is Try for an emitter's transform.
func (w *Workers) TryTransform(ctx context.Context, e *spec.Emitter, sample Sample) (TransformTrial, error) {
	var trial TransformTrial
	err := w.transformSample(ctx, e.Selection(), e.Transformation(), sample, func(p Previewed) bool {
		trial.Selected++
		if p.Err != nil {
			trial.Failures++
			trial.Reason = cmp.Or(trial.Reason, p.Err.Error())
		}
		return true
	})
	return trial, err
}

func (w *Workers) inLongTurn(ctx context.Context, try func() error) error {
	// Release the core, because we may have to wait for the worker.
	cores.Leave(ctx)
	if err := w.slots.Acquire(ctx, searches); err != nil {
		return fmt.Errorf("wait for a filter worker: %w", err)
	}
	defer w.slots.Release(searches)
	defer w.watch(searches)()
	return try()
}

// inTime yields the events until a long turn is over.
func (s Sample) inTime() iter.Seq[SampledEvent] {
	return func(yield func(SampledEvent) bool) {
		began := time.Now()
		for _, e := range s {
			if !yield(e) || time.Since(began) >= 4*turnTime {
				return
			}
		}
	}
}
