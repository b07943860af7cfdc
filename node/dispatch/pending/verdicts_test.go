package pending

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

// stalledBed has the decided event "early" before too many failures of the filter, and the undecided event "late" after them.
// Its emitter is paused, and has stopped.
type stalledBed struct {
	bed
	late uint64
}

func newStalledBed(t *testing.T) stalledBed {
	b := newBed(t)
	b.service.deps.SentUpTo = func(*fsm.EmitterInfo) (uint64, bool) { return 0, false }
	emitter := b.emitter().Spec
	emitter.Filter = "data.n > 0"
	b.Put(spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Emitters: []spec.Emitter{emitter}})

	b.Send("c", "early")
	late := b.StallVerdicts(*b.emitter()) + 1
	b.Send("c", "late")
	b.index()
	b.Commit(command.EmitterPause{EmitterRef: b.emitter().EmitterRef, Paused: true})
	return stalledBed{bed: b, late: late}
}

// requireAllFail makes each kind of request for the late event, and returns the time that they took together.
func (b stalledBed) requireAllFail(want error) time.Duration {
	b.T.Helper()
	step := Bulk{First: b.late, Last: b.late}
	requests := map[string]func(context.Context) (any, error){
		"purge":             func(ctx context.Context) (any, error) { return b.service.PurgeSelected(ctx, b.emitter(), step) },
		"bulk cancellation": func(ctx context.Context) (any, error) { return b.service.CancelSelected(ctx, b.emitter(), step) },
		"cancellation":      func(ctx context.Context) (any, error) { return b.service.Cancel(ctx, b.emitter(), b.late) },
		"producer's cancellation": func(ctx context.Context) (any, error) {
			return b.service.CancelEvent(ctx, b.emitter(), testbed.Event("late").Source, "late")
		},
	}

	began := time.Now()
	for name, request := range requests {
		ctx, cancel := context.WithTimeout(b.T.Context(), 10*time.Second)
		_, err := request(ctx)
		cancel()
		require.ErrorIs(b.T, err, want, name)
	}
	return time.Since(began)
}

func TestARequestIsRefusedAtOnceOnlyIfItsVerdictsCannotCome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newStalledBed(t)
		pending := b.emitter().Pending

		require.Zero(t, b.requireAllFail(ErrNoVerdicts))
		require.Equal(t, pending, b.emitter().Pending)
		require.Equal(t, Result{Cancelled: 1}, b.cancel("early"), "this event has its verdict")

		// An emitter that is still stopping may commit poison.
		b.service.deps.SentUpTo = func(*fsm.EmitterInfo) (uint64, bool) { return 0, true }
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		_, err := b.service.Cancel(ctx, b.emitter(), b.late)
		require.ErrorIs(t, err, context.DeadlineExceeded)

		// So may one that is resumed, even if it has not started yet.
		b.service.deps.SentUpTo = func(*fsm.EmitterInfo) (uint64, bool) { return 0, false }
		b.Commit(command.EmitterPause{EmitterRef: b.emitter().EmitterRef})
		b.requireAllFail(context.DeadlineExceeded)
	})
}
