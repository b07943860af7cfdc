package routing

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/filter"
	"penstock/node/storage/logread"
)

const (
	// A chunk ends at either limit. A worker holds one chunk at a time.
	chunkEvents = 2048
	chunkBytes  = 2 << 20
	// roundCost ends an emitter's turn, so that an expensive filter falls behind alone.
	roundCost = 2 * filter.MaxCost
)

// candidate is an event that waits for verdicts.
type candidate struct {
	input  *filter.Input
	poison bool
}

// readChunk reads the next undecided events of a group. After an error, it returns the events read before.
func readChunk(ctx context.Context, deps Deps, group []*emitterFilter) (events []candidate, err error) {
	var last uint64
	for _, f := range group {
		last = max(last, f.Last)
	}
	applied, _ := deps.Machine.Applied()
	bytes, decodeErr := 0, error(nil)
	err = deps.Reader.Numbered(ctx, group[0].ChannelIndex, group[0].First, applied, nil, func(n logread.Numbered) bool {
		var e event.Event
		if e, decodeErr = n.Request.Event(n.I); decodeErr != nil {
			return false
		}
		envelope := n.Request.Envelope(n.I)
		events = append(events, candidate{filter.NewInput(e), envelope.Flags&event.FlagPoison != 0})
		bytes += int(envelope.Length)
		return n.Seq < last && len(events) < chunkEvents && bytes < chunkBytes
	})
	return events, errors.Join(err, decodeErr)
}

// emitterFilter is one emitter's undecided range, with its compiled selection.
type emitterFilter struct {
	fsm.Undecided
	compiled   *filter.Filter // nil if this version of the library refuses the expression
	log        *slog.Logger
	unreadable bool
}

func newEmitterFilter(u fsm.Undecided, log *slog.Logger) *emitterFilter {
	log = log.With("channel", u.Channel, "emitter", u.Emitter)
	compiled, err := filter.Compile(u.Selection)
	if err != nil {
		log.Error("the filter does not compile; its events become poison until it is changed", "error", err)
	}
	return &emitterFilter{Undecided: u, compiled: compiled, log: log}
}

// noteRead logs when reads begin to fail.
func (f *emitterFilter) noteRead(err error) {
	if err != nil && !f.unreadable {
		f.log.Error("cannot read the events for the filter; they stay pending", "error", err)
	}
	f.unreadable = err != nil
}

// decide returns verdicts for at least the first event, and counts the failed evaluations. events begins at f.First.
func (f *emitterFilter) decide(events []candidate, end time.Time) (v command.VerdictRange, failures int) {
	v = command.VerdictRange{EmitterRef: f.EmitterRef, Epoch: f.Epoch, First: f.First}
	var spent uint64
	for i, c := range events {
		v.Last = f.First + uint64(i)
		verdict, cost := f.match(c)
		switch verdict {
		case filter.Match:
			v.Selected = append(v.Selected, v.Last)
		case filter.TooCostly:
			v.Selected, v.TooCostly = append(v.Selected, v.Last), append(v.TooCostly, v.Last)
		case filter.Failed:
			failures++
		}
		if spent += cost; v.Last == f.Last || spent >= roundCost || cost > 0 && time.Until(end) <= 0 {
			break
		}
	}
	return v, failures
}

func (f *emitterFilter) match(c candidate) (v filter.Verdict, cost uint64) {
	switch {
	case c.poison && !f.Selection.Draining: // every filter might miss an invalid event, and nobody would see it
		return filter.Match, 0
	case f.compiled == nil: // waiting would never end, because these events keep their selection
		return filter.TooCostly, 0
	}
	return f.compiled.Match(c.input)
}
