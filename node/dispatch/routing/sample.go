package routing

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"

	"penstock/event"
	"penstock/fsm"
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

// FullSample asks ReadSample for as many events as a sample holds.
const FullSample = math.MaxUint64

// ReadSample looks at the latest count events up to the log index applied. After an error it returns those that it has.
func ReadSample(ctx context.Context, reader *logread.Reader, m *fsm.Machine, channelIndex, applied, count uint64) (sample Sample) {
	ctx, cancel := context.WithTimeout(ctx, sampleTime)
	defer cancel()

	cal := m.Calendar()
	in := logread.Range{ChannelIndex: channelIndex, Lowest: channelIndex, Until: math.MaxInt64}
	var request *logread.Request
	bytes := 0
	for at := (event.Position{Index: applied + 1}); !at.IsZero() && count > 0 && ctx.Err() == nil; {
		items, next, err := reader.Before(ctx, in, at)
		if err != nil {
			return sample
		}

		for _, it := range items {
			if count == 0 || len(sample) == sampleEvents || (bytes >= sampleBytes && it.Request != request) {
				return sample
			}
			count--

			e, err := it.Request.Event(it.I)
			if err != nil {
				return sample
			}
			if it.Request != request {
				request = it.Request
				bytes += request.KeptAlive()
			}

			if e.Addressees() == "" && request.Envelope(it.I).Flags&event.FlagPoison == 0 {
				input := InputAt(m, e, it.Position()).CommittedAt(cal.LimitFrom(request.StampOf(it.I)))
				sample = append(sample, SampledEvent{e.Type, it.Position(), input})
			}
		}
		at = next
	}
	return sample
}

// AsIfNew makes filters judge the sample like events that are accepted from now on, and returns it.
func (s Sample) AsIfNew(m *fsm.Machine) Sample {
	lenient := m.PredatesLevel2(math.MaxUint64)
	for _, e := range s {
		e.input.Lenient(lenient)
	}
	return s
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

// Coverage counts the sampled events that at least one selection takes, and those that none does.
type Coverage struct {
	Selected, Unselected uint64
	Example              event.Position // of the newest unselected event
}

// TryAll is Try for several selections together. An event for which a filter fails counts as selected, because it is
// kept as poison.
func (w *Workers) TryAll(ctx context.Context, selections []spec.Selection, sample Sample) (Coverage, error) {
	var c Coverage
	err := w.inLongTurn(ctx, func() (err error) {
		filters := make([]*expr.Filter, len(selections))
		for i, s := range selections {
			if filters[i], err = expr.Compile(s); err != nil {
				return err
			}
		}

		for e := range sample.inTime() {
			// Many expensive filters can take long even for one event, so the end of ctx also ends the search.
			selected := slices.ContainsFunc(filters, func(f *expr.Filter) bool {
				return ctx.Err() != nil || w.match(f, e.input).Verdict != expr.NoMatch
			})
			switch {
			case ctx.Err() != nil:
				return nil
			case selected:
				c.Selected++
			default:
				c.Unselected++
				c.Example = cmp.Or(c.Example, e.position)
			}
		}
		return nil
	})
	return c, err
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
