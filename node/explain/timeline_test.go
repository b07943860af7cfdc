package explain

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/untrusted"
	"penstock/node/dispatch/deadletter"
	"penstock/node/internal/testbed"
)

// rememberingOwners know one failed attempt, and the time of an earlier one.
type rememberingOwners struct {
	silentOwners
	attempt delivery.Attempt
	first   time.Time
}

func (o rememberingOwners) Inspect(context.Context, string, delivery.EmitterRef, uint64, uint64) (emit.Waiting, error) {
	return emit.Waiting{Failures: []delivery.Attempt{o.attempt}}, nil
}

func (o rememberingOwners) Attempts(context.Context, fsm.FailedDelivery) []deadletter.Attempt {
	a := deadletter.AttemptOf(o.attempt)
	a.FirstFailed = o.first
	return []deadletter.Attempt{a}
}

func textOf(at time.Time) string { return apitype.Timestamp(at.UnixNano()) }

func deadAt(index uint64, at time.Time) command.Outcome {
	o := failed(1, at, delivery.ClassTransient)
	o.Kind, o.Positions = delivery.Dead, []event.Position{{Index: index}}
	return o
}

func TestADeliveryShowsItsFailuresWhileItIsPendingDeadAndDelivered(t *testing.T) {
	s, em := hooked(t, nil)
	index := s.Send("orders", "a").Index
	first, second := s.Now(), s.Now().Add(time.Second)
	owners := rememberingOwners{
		silentOwners{},
		delivery.Attempt{At: second, Class: delivery.ClassTransient, Status: 503, Reason: "busy", Body: untrusted.Stored([]byte("hush"))}, first,
	}
	s.service.pending, s.service.letters = owners, owners
	failure := func(at time.Time, response string) apitype.Attempt {
		return apitype.Attempt{At: at.UTC(), Result: "transient", Status: 503, Error: "busy", Response: response}
	}
	requireOwnersView := func(state string) {
		d := s.delivery("a")
		require.Equal(t, state, d.State)
		require.Equal(t, textOf(first), d.FirstFailure)
		require.Equal(t, []apitype.Attempt{failure(second, "hush")}, d.RecentAttempts)
		viewed, err := s.service.Event(t.Context(), Query{ID: "a", MayConsume: func(string) bool { return false }})
		require.NoError(t, err)
		require.Equal(t, []apitype.Attempt{failure(second, "")}, viewed.Events[0].Deliveries[0].RecentAttempts, "a viewer sees no response")
	}
	require.Equal(t, command.OK, s.Report(em, failed(1, first, delivery.ClassTransient)))
	requireOwnersView("pending")
	require.Equal(t, command.OK, s.Report(em, deadAt(index, second)))
	died := textOf(s.Now())
	requireOwnersView("dead")
	require.Equal(t, died, s.delivery("a").DeadLetteredAt)

	require.Equal(t, command.OK, s.Report(em, outcome(delivery.Replayed, 1, second.Add(time.Hour))))
	d := s.delivery("a")
	require.Equal(t, "delivered", d.State)
	require.Equal(t, textOf(first), d.FirstFailure)
	require.Equal(t, died, d.DeadLetteredAt)
	require.Equal(t, []apitype.Attempt{failure(first, ""), failure(second, "")}, d.RecentAttempts[:2])
	require.Equal(t, apitype.AttemptDelivered, d.LastAttempt().Result)
	require.True(t, d.LastAttempt().Replay)
}

func TestADeliveryKeepsItsFirstFailureAndItsLatestOnes(t *testing.T) {
	s, em := hooked(t, nil)
	s.Send("orders", "a")
	at := func(i int) time.Time { return time.Unix(int64(1+i), 0) }
	for i := range 20 {
		require.Equal(t, command.OK, s.Report(em, failed(1, at(i), delivery.ClassTransient)))
	}
	require.Equal(t, command.OK, s.Report(em, outcome(delivery.Delivered, 1, at(20))))
	d := s.delivery("a")
	require.Len(t, d.RecentAttempts, 16)
	require.Equal(t, textOf(at(0)), d.FirstFailure)
	require.Equal(t, textOf(at(5)), textOf(d.RecentAttempts[0].At))
	require.Equal(t, textOf(at(20)), textOf(d.LastAttempt().At))
}

func TestAShortScanDoesNotTakeAReplayedDeadLetterForADiscardedOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, em := hooked(t, nil)
		index := s.Send("orders", "a").Index
		require.Equal(t, command.OK, s.Report(em, deadAt(index, s.Now())))
		for range 20 {
			s.Send("orders", "")
		}
		require.Equal(t, command.OK, s.Report(em, outcome(delivery.Replayed, 1, s.Now())))

		s.Log.(*testbed.MemLog).BeforeRead = func(uint64) error { time.Sleep(3 * time.Second); return nil }
		out, err := s.service.Event(t.Context(), Query{ID: "a", Scan: 10 * time.Second, MayConsume: func(string) bool { return true }})
		require.NoError(t, err)

		d := out.Events[0].Deliveries[0]
		require.Equal(t, "delivered", d.State)
		require.Equal(t, "nothing: a replay delivered it", d.Next)
	})
}
