package explain

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/emit"
	"penstock/emit/target"
	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func TestExplainFollowsADeliveryToItsEnd(t *testing.T) {
	s, em := hooked(t, nil)
	r := s.Send("orders", "a", "b")
	at := s.Now()

	d := s.delivery("a")
	require.Equal(t, "pending", d.State)
	require.Equal(t, "n1 will send it when its turn comes", d.Next)
	p := event.Position{Index: r.Index, Ordinal: r.FirstOrdinal}
	require.Equal(t, s.Machine.BatchID(em.EmitterRef, p, p), d.BatchID)
	id := d.BatchID

	require.Equal(t, command.OK, s.Report(em, failed(1, at, delivery.ClassTransient)))
	d = s.delivery("a")
	require.Equal(t, "pending", d.State)
	require.EqualValues(t, 1, d.Attempts)
	require.Equal(t, "transient", d.LastAttempt().Result)
	require.Equal(t, 503, d.LastAttempt().Status)
	require.Equal(t, "busy", d.LastAttempt().Error)
	due, err := time.Parse(time.RFC3339Nano, d.NextAttempt)
	require.NoError(t, err)
	wait := target.Backoff(em.Spec.Retry, emit.Seed(em.EmitterRef, 1), 1)
	require.Equal(t, at.Add(wait).UTC(), due, "the due time matches the owner's")
	require.Contains(t, d.Next, "n1 tries again; gives up after ")

	require.Equal(t, command.OK, s.Report(em, outcome(delivery.Delivered, 1, at.Add(time.Second))))
	d = s.delivery("a")
	require.Equal(t, "delivered", d.State)
	require.EqualValues(t, 2, d.Attempts, "the failed ones count too")
	require.Equal(t, id, d.BatchID, "the id never changes (I6)")
	require.Equal(t, apitype.AttemptDelivered, d.LastAttempt().Result)
	require.Equal(t, "pending", s.delivery("b").State)
}

func TestExplainNamesAnOpenBatch(t *testing.T) {
	s, _ := hooked(t, func(c *spec.Channel) {
		c.Emitters[0].Batch = spec.Batch{Events: 100, Linger: spec.Duration(time.Minute)}
	})
	s.Send("orders", "a")
	d := s.delivery("a")
	require.Contains(t, d.Next, "its batch is still open: it closes at 100 events")
	require.Empty(t, d.BatchID)
}

func TestExplainOfAnEventBeforeTheEmittersStart(t *testing.T) {
	s := newBed(t)
	s.Put(orders())
	s.Send("orders", "a")
	c := orders()
	c.Emitters = []spec.Emitter{hook("late")}
	s.Put(c)
	require.Equal(t, "not-started", s.delivery("a").State)
}

func TestExplainOfAtMostOnce(t *testing.T) {
	s, em := hooked(t, func(c *spec.Channel) { c.Semantics = spec.AtMostOnce })
	s.Send("orders", "a")
	require.Equal(t, "n1 will send it when its turn comes", s.delivery("a").Next)
	announced := outcome(delivery.Attempted, 1, s.Now())
	announced.Attempts = 0
	require.Equal(t, command.OK, s.Report(em, announced))
	require.Contains(t, s.delivery("a").Next, "has begun its only attempt")
	require.Equal(t, command.OK, s.Report(em, outcome(delivery.Lost, 1, s.Now())))
	require.Equal(t, "lost", s.delivery("a").State)
}

// The last attempt is made when the ttl ends, not a whole backoff after it.
func TestNextAttemptIsClampedToTheTTL(t *testing.T) {
	s, em := hooked(t, func(c *spec.Channel) {
		c.Emitters[0].Retry = spec.Retry{TTL: spec.Duration(time.Minute), Backoff: spec.Backoff{Min: spec.Duration(10 * time.Second), Max: spec.Duration(time.Hour)}}
	})

	s.Send("orders", "a")
	first := s.Now()
	for _, after := range []time.Duration{0, 20 * time.Second, 45 * time.Second} {
		require.Equal(t, command.OK, s.Report(em, failed(1, first.Add(after), delivery.ClassTransient)))
	}

	due, err := time.Parse(time.RFC3339Nano, s.delivery("a").NextAttempt)
	require.NoError(t, err)
	require.Equal(t, first.Add(time.Minute), due)

	require.Equal(t, command.OK, s.Report(em, failed(1, first.Add(55*time.Second), delivery.ClassTransient)))
	due, err = time.Parse(time.RFC3339Nano, s.delivery("a").NextAttempt)
	require.NoError(t, err)
	require.Equal(t, first.Add(65*time.Second), due, "never sooner than the least backoff")
}

func TestAParkedKeyIsTriedAtTheSlowestPace(t *testing.T) {
	s, em := hooked(t, func(c *spec.Channel) {
		c.Order = spec.OrderTotal
		c.Emitters[0].Retry = spec.Retry{MaxAttempts: 2, Backoff: spec.Backoff{Min: spec.Duration(time.Second), Max: spec.Duration(time.Hour)}}
	})
	sent := s.Send("orders", "a", "b")
	first := s.Now()

	require.Equal(t, command.OK, s.Report(em, failed(1, first, delivery.ClassTransient)))
	require.NotContains(t, s.delivery("a").Next, "parked")
	require.Contains(t, s.delivery("a").Next, "gives up after 2 attempts")

	last := failed(1, first.Add(time.Second), delivery.ClassTransient)
	last.Wait = command.Wait{Head: event.Position{Index: sent.Index}, Parked: true}
	require.Equal(t, command.OK, s.Report(em, last))
	d := s.delivery("a")
	require.Contains(t, d.Next, "parked")
	due, err := time.Parse(time.RFC3339Nano, d.NextAttempt)
	require.NoError(t, err)
	require.GreaterOrEqual(t, due.Sub(first), 59*time.Minute)
	require.Contains(t, s.delivery("b").Next, "after earlier events, because the channel has order: total")
}

// The log holds an outcome of an old epoch. Explain must ignore it, because the state machine rejected it.
func TestExplainIgnoresOutcomesOfAnOldEpoch(t *testing.T) {
	s, old := hooked(t, nil)
	r := s.Send("orders", "a")
	now := s.Own(old, "n2")
	require.Equal(t, command.StaleEpoch, s.Report(old, outcome(delivery.Delivered, 1, s.Now())))
	require.Equal(t, "pending", s.delivery("a").State)
	dead := outcome(delivery.Dead, 1, s.Now())
	dead.Positions = []event.Position{{Index: r.Index}}
	require.Equal(t, command.OK, s.Report(now, dead))
	require.Equal(t, command.OK, s.Report(now, outcome(delivery.Discarded, 1, s.Now())))
	require.Equal(t, "discarded", s.delivery("a").State)
}

func TestARejectedEventIsPromisedNoNextAttempt(t *testing.T) {
	for parked, want := range map[bool]string{true: "until you resend or discard it", false: "becomes a dead letter"} {
		s, em := hooked(t, func(c *spec.Channel) { c.Order = spec.OrderTotal })
		sent := s.Send("orders", "a")
		rejection := failed(1, s.Now(), delivery.ClassPermanent)
		if parked {
			rejection.Wait = command.Wait{Head: event.Position{Index: sent.Index}, Parked: true}
		}
		require.Equal(t, command.OK, s.Report(em, rejection))

		d := s.delivery("a")
		require.Empty(t, d.NextAttempt)
		require.Contains(t, d.Next, want)
	}
}

// A spec with lower limits parks an event only at its next failure.
func TestAnEventBeyondItsRetriesIsCalledParkedOnlyOnceItIs(t *testing.T) {
	for parked, want := range map[bool]string{true: "its key is parked", false: "parks its key if that fails"} {
		s, em := hooked(t, func(c *spec.Channel) {
			c.Order = spec.OrderTotal
			c.Emitters[0].Retry.MaxAttempts = 1
		})
		sent := s.Send("orders", "a")
		failure := failed(1, s.Now(), delivery.ClassTransient)
		if parked {
			failure.Wait = command.Wait{Head: event.Position{Index: sent.Index}, Parked: true}
		}
		require.Equal(t, command.OK, s.Report(em, failure))

		require.Contains(t, s.delivery("a").Next, want)
	}
}

func TestAnEventWhoseVerdictCannotComeNamesTheWayOut(t *testing.T) {
	s, em := hooked(t, func(c *spec.Channel) { c.Emitters[0].Filter = "data.n > 0" })
	s.StallVerdicts(em)
	s.Send("orders", "late")
	require.Equal(t, "n1 has not applied the filter to its batch yet", s.delivery("late").Next)

	s.Commit(command.EmitterPause{EmitterRef: em.EmitterRef, Paused: true})
	require.Contains(t, s.delivery("late").Next, "correct the spec and resume it")
}
