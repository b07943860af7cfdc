package owner

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/emit/factory"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

// putChannels creates channels with one emitter each, and gives them to the owners in turn.
func putChannels(b *testbed.Bed, prefix string, n int, owners ...string) (all []fsm.EmitterInfo) {
	for i := range n {
		c := orders(stdout("out"))
		c.Name = fmt.Sprint(prefix, i)
		b.Put(c)
		all = append(all, b.Own(b.Emitter(c.Name, "out"), owners[i%len(owners)]))
	}
	return all
}

func runUntilCleanup(t *testing.T, r *Runners) {
	ctx, cancel := context.WithCancel(context.Background())
	go r.Run(ctx)
	t.Cleanup(func() {
		cancel()
		<-r.AtRest()
	})
}

func TestEventsAndChangesOfOtherChannelsWakeNoIdleEmitter(t *testing.T) {
	const idleChannels = 100

	synctest.Test(t, func(t *testing.T) {
		b, registry := testbed.New(t), prometheus.NewRegistry()
		putChannels(b, "idle", idleChannels, "n1")
		deps := depsOf(b)
		deps.Metrics = emit.NewMetrics(registry)
		r := New(deps)
		runUntilCleanup(t, r)

		wakeups := func() float64 {
			families, err := registry.Gather()
			require.NoError(t, err)
			for _, f := range families {
				if f.GetName() == "penstock_emit_wakeups_total" {
					return f.GetMetric()[0].GetCounter().GetValue()
				}
			}
			require.Fail(t, "no such metric")
			return 0
		}

		time.Sleep(time.Minute)
		before := wakeups()

		putChannels(b, "busy", 1, "n2")
		for i := range 100 {
			b.Send("busy0", fmt.Sprint(i))
			time.Sleep(time.Second)
		}

		require.Len(t, r.Statuses(t.Context()), idleChannels)
		require.Equal(t, before, wakeups())
	})
}

func TestTheHandoversOfOnePlanShareTheirCommands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := testbed.New(t)
		putChannels(b, "c", 100, "n1")
		runUntilCleanup(t, New(depsOf(b)))
		time.Sleep(time.Second)
		all, nodes := proposed(b, nil), live("n1", "n2")
		run(t, placerOf(b, &nodes).Run, time.Minute)
		require.LessOrEqual(t, len(*all), 3, "the runners exit within two rounds")
		require.Len(t, (*all)[0].(command.Handover).Items, 50)
		require.Equal(t, map[string]int{"n1": 50, "n2": 50}, loads(new(Placer).placements(b.Machine.Ownerships())))
	})
}

func TestThePlacerMakesNoPlanWithoutAChange(t *testing.T) {
	b, nodes, now := testbed.New(t), live("n1", "n2"), time.Now()
	putChannels(b, "c", 100, "n1", "n2")
	p := placerOf(b, &nodes)
	require.Empty(t, p.plan(now))
	b.Send("c0", "a")
	require.Less(t, testing.AllocsPerRun(10, func() { p.plan(now) }), 20.0, "a plan allocates for each channel")
}

func TestBusyEmittersOfDifferentChannelsMoveApartAndStay(t *testing.T) {
	b, nodes, now := testbed.New(t), live("n1", "n2", "n3"), time.Now()
	all := putChannels(b, "c", 9, "n1", "n2", "n3")
	p := placerOf(b, &nodes)
	require.Empty(t, p.plan(now))

	// Deliver enough events to make all three emitters of n1 busy.
	ids := make([]string, busyRate*countInterval/time.Second)
	for i := range ids {
		ids[i] = fmt.Sprint(i)
	}
	busy := []fsm.EmitterInfo{all[0], all[3], all[6]}
	for _, e := range busy {
		b.Send(e.Channel, ids...)
		require.Equal(t, command.OK, b.Report(e, command.Outcome{First: 1, Last: uint64(len(ids)), Kind: delivery.Delivered}))
	}

	now = now.Add(countInterval)
	require.Empty(t, p.plan(now), "rebalancing waits")
	for _, m := range p.plan(now.Add(rebalanceDelay)) {
		e, _ := b.Machine.Emitter(m.EmitterRef)
		b.Own(e, m.Node)
	}

	var owners []string
	for _, e := range busy {
		owners = append(owners, b.Emitter(e.Channel, "out").Owner)
	}
	require.ElementsMatch(t, []string{"n1", "n2", "n3"}, owners)

	// Nothing moves back when the emitters stop counting as busy.
	for range 2 * busyFor / countInterval {
		now = now.Add(countInterval)
		require.Empty(t, p.plan(now))
	}
	require.Empty(t, p.work.busyUntil)
}

// hanging is a destination that never responds.
type hanging struct{ emit.Sink }

func (hanging) Deliver(ctx context.Context, _ *emit.Batch) emit.Result {
	<-ctx.Done()
	return emit.Result{Class: delivery.ClassTransient}
}

func (hanging) Close() error { return nil }

func TestARecreatedEmitterHasGaugesAfterItsPredecessorHasStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, registry := testbed.New(t), prometheus.NewRegistry()
		deps := depsOf(b)
		deps.Metrics = emit.NewMetrics(registry)
		deps.Grace = 5 * time.Second
		r := New(deps)
		r.newSink = func(spec.Emitter, factory.Deps) (emit.Sink, error) { return hanging{}, nil }

		putChannels(b, "c", 1, "n1")
		runUntilCleanup(t, r)
		b.Send("c0", "a")
		time.Sleep(time.Second)

		// The old emitter's attempt hangs, so it is still stopping when the new one is created.
		b.Commit(command.ChannelDelete{Name: "c0", Discard: true})
		putChannels(b, "c", 1, "n1")
		time.Sleep(time.Minute)

		series, err := testutil.GatherAndCount(registry, "penstock_emit_lag_events")
		require.NoError(t, err)
		require.Equal(t, 1, series)
	})
}
