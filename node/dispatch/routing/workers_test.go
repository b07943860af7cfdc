package routing

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/expr"
	"penstock/internal/spec"
	"penstock/internal/testkit/systems"
	"penstock/node/internal/testbed"
)

// costly reaches the cost limit with a long text, and takes no real time.
const costly = `data.contains(data)`

// costlyTime is the virtual time of such an evaluation.
const costlyTime = 100 * time.Millisecond

// running is a Router in virtual time, where an evaluation takes as long as it costs.
type running struct {
	*testbed.Bed
	workers     *Workers
	evaluations atomic.Int64
}

func whileRunning(t *testing.T, test func(*testing.T, *running)) {
	synctest.Test(t, func(t *testing.T) {
		x := &running{Bed: testbed.New(t)}
		r := routerOn(x.Bed)
		x.workers = r.deps.Workers
		x.workers.match = func(f *expr.Filter, in *expr.Input) expr.Result {
			x.evaluations.Add(1)
			result := f.Match(in)
			time.Sleep(time.Duration(result.Cost) * costlyTime / expr.MaxCost)
			return result
		}
		ctx, stop := context.WithCancel(t.Context())
		var all sync.WaitGroup
		defer all.Wait()
		defer stop()
		all.Go(func() { r.Run(ctx) })
		test(t, x)
	})
}

func (x *running) channel(name string, filters ...string) {
	c := spec.Channel{Name: name, Semantics: spec.AtLeastOnce, Order: spec.OrderNone}
	for i, f := range filters {
		c.Emitters = append(c.Emitters, spec.Emitter{Name: fmt.Sprint("e", i), Kind: spec.KindStdout, Filter: f})
	}
	x.Put(c)
	for _, e := range c.Emitters {
		x.Own(x.Emitter(name, e.Name), "n1")
	}
}

// hostile adds a channel with minutes of work.
func (x *running) hostile(name string) {
	x.channel(name, append(slices.Repeat([]string{costly}, 59), "false")...)
	long := testbed.Event("")
	long.Data = fmt.Appendf(nil, "%q", strings.Repeat("x", 20_000))
	x.Commit(x.RequestOf(name, slices.Repeat([]event.Event{long}, 30)...))
}

// worstWait returns the longest time that 20 events of a new channel wait for their verdicts.
func (x *running) worstWait(name string) (worst time.Duration) {
	x.channel(name, `data.id != ""`)
	time.Sleep(time.Second)
	for seq := uint64(1); seq <= 20; seq++ {
		x.Send(name, fmt.Sprint(seq))
		sent := time.Now()
		for x.Emitter(name, "e0").DecidedSeq < seq {
			time.Sleep(time.Millisecond)
		}
		worst = max(worst, time.Since(sent))
		time.Sleep(37 * time.Millisecond)
	}
	return worst
}

func TestAHostileChannelsFiltersDoNotDelayAnHonestOne(t *testing.T) {
	systems.Only(t)
	whileRunning(t, func(t *testing.T, x *running) {
		x.hostile("hostile")
		require.LessOrEqual(t, x.worstWait("honest"), 2*roundPause, "one channel cannot take both workers")
		for i := range 3 {
			x.hostile(fmt.Sprint("hostile", i))
		}
		require.LessOrEqual(t, x.worstWait("also-honest"), 2*costlyTime+2*roundPause, "each channel gets one turn")
		time.Sleep(20 * time.Second)
		require.EqualValues(t, 30, x.Emitter("hostile", "e59").DecidedSeq, "a cheap filter overtakes the others of its channel")
		require.Less(t, x.Emitter("hostile", "e0").DecidedSeq, uint64(30))
	})
}

func TestFiltersEndWithTheirChannel(t *testing.T) {
	whileRunning(t, func(t *testing.T, x *running) {
		x.hostile("hostile")
		time.Sleep(time.Second)
		x.Commit(command.ChannelDelete{Name: "hostile", Discard: true})
		time.Sleep(2 * roundPause)
		before := x.evaluations.Load()
		time.Sleep(time.Minute)
		require.Positive(t, before)
		require.Equal(t, before, x.evaluations.Load())
		require.Zero(t, x.workers.slots.Held())
	})
}

func TestAStuckWorkerFailsLiveness(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, release := NewWorkers(), make(chan struct{})
		w.match = func(*expr.Filter, *expr.Input) expr.Result { <-release; return expr.Result{} }
		go w.evaluate("c", &selector{Selection: spec.Selection{Filter: "true"}}, nil)
		time.Sleep(stuckAfter)
		require.NoError(t, w.Check())
		time.Sleep(time.Second)
		require.ErrorContains(t, w.Check(), "channel c")
		close(release)
		synctest.Wait()
		require.NoError(t, w.Check())
	})
}

func TestHostileChannelsDoNotMakeEachEventOfAReplayWait(t *testing.T) {
	whileRunning(t, func(t *testing.T, x *running) {
		for i := range 4 {
			x.hostile(fmt.Sprint("hostile", i))
		}
		x.channel("honest", `data.id != ""`)
		time.Sleep(time.Second)

		honest := x.Emitter("honest", "e0").Spec
		gate, began := x.workers.Gate(x.Machine, x.Emitter("honest", "e0").EmitterRef), time.Now()
		for range 1000 {
			_, err := gate.Again(t.Context(), &honest, testbed.Event("e"), event.Position{}, 0)
			require.NoError(t, err)
		}

		require.Less(t, time.Since(began), time.Second)
	})
}
