package owner

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/emit/factory"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

// failFirstFor runs the bed's emitter until the test ends. Its destination fails the first event for d.
func failFirstFor(t *testing.T, b *testbed.Bed, d time.Duration) {
	sink, runners := rejectingFirst{until: time.Now().Add(d)}, New(depsOf(b))
	runners.newSink = func(spec.Emitter, factory.Deps) (emit.Sink, error) { return sink, nil }
	ctx, cancel := context.WithCancel(context.Background())
	var run sync.WaitGroup
	run.Go(func() { runners.Run(ctx) })
	t.Cleanup(func() { cancel(); run.Wait() })
}

func TestAPauseCostsNoBudget(t *testing.T) {
	bubble(t, func(t *testing.T, b *testbed.Bed) {
		c := orders(stdout("out"))
		c.Emitters[0].Retry.TTL = spec.Duration(30 * time.Minute)
		c.Order = spec.OrderTotal
		b.Put(c)
		b.Send("orders", "a")
		ref := owned(b).EmitterRef
		failFirstFor(t, b, 24*time.Hour)

		pass := func(minutes int) {
			for range minutes {
				b.Advance(time.Minute)
				time.Sleep(time.Minute)
				synctest.Wait()
			}
		}

		// Only 25 of these 85 minutes count towards the TTL of 30.
		pass(5)
		b.Commit(command.EmitterPause{EmitterRef: ref, Paused: true})
		pass(60)
		b.Commit(command.EmitterPause{EmitterRef: ref})
		pass(20)
		require.Len(t, b.Machine.DeadLetters("", "", fsm.StateRetrying), 1)

		// Ten more minutes exceed it.
		pass(10)
		require.Len(t, b.Machine.DeadLetters("", "", fsm.StateParked), 1)
	})
}

func TestAFailingEventDoesNotStopItsEmitterFarAhead(t *testing.T) {
	const ahead, requests = 1 << 16, 8

	bubble(t, func(t *testing.T, b *testbed.Bed) {
		// Leave the first event pending, and also a few that come after a long run of delivered ones.
		for range requests {
			b.Send("orders", make([]string, ahead/requests+1)...)
		}
		require.Equal(t, command.OK, b.Report(owned(b), delivered(2, ahead)))

		failFirstFor(t, b, time.Hour)
		time.Sleep(time.Minute)

		// Only the failing event is left.
		require.EqualValues(t, 1, b.Emitter("orders", "out").Pending)
	})
}
