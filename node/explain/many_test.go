package explain

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

func TestManyFindsWhatSingleLookupsFind(t *testing.T) {
	for _, window := range []time.Duration{0, time.Hour} {
		s, em := hooked(t, func(c *spec.Channel) { c.Dedup.Window = spec.Duration(window) })
		first := s.Send("orders", "dead", "pending", "twice")
		for i := range maxExplained + 1 {
			twice, often := testbed.Event("twice"), testbed.Event("often")
			twice.Source, often.Source = "/other", fmt.Sprint("/", i)
			s.Commit(s.RequestOf("orders", often))
			if i == 0 {
				s.Commit(s.RequestOf("orders", twice))
			}
		}
		require.Equal(t, command.OK, s.Report(em, deadAt(first.Index, s.Now())))

		ids := []string{"twice", "often", "unknown", "dead", "pending", "dead"}
		all, nextUntil, err := s.service.Many(t.Context(), ManyQuery{ChannelIndex: em.ChannelIndex, IDs: ids})
		require.NoError(t, err)
		require.Zero(t, nextUntil)
		require.Len(t, all, 4)

		summary := func(events []apitype.ExplainedEvent) (lines []string) {
			for _, e := range events {
				lines = append(lines, fmt.Sprint(e.ID, e.Source, e.Position, e.Readable, e.Deliveries[0].State, e.Deliveries[0].DeadLetterID))
			}
			return lines
		}
		for _, got := range all {
			want := s.find(got.ID)
			require.Equal(t, summary(want.Events), summary(got.Events))
			require.Equal(t, want.Incomplete, got.Incomplete, got.ID)
		}
	}
}

func TestManyReadsTheLogOnceForAllIDs(t *testing.T) {
	const events = 200

	s, em := hooked(t, func(c *spec.Channel) { c.Dedup.Window = 0 })
	s.service.reader = logread.New(s.Log, s.Machine, 1<<20)
	var ids []string
	for i := range events {
		ids = append(ids, fmt.Sprint("e", i))
		s.Send("orders", ids[i])
	}

	log := s.Log.(*testbed.MemLog)
	before := log.Reads()
	all, _, err := s.service.Many(t.Context(), ManyQuery{ChannelIndex: em.ChannelIndex, IDs: ids})
	require.NoError(t, err)
	require.Len(t, all, events)
	require.LessOrEqual(t, log.Reads()-before, 2*events)
}

func TestManyGoesOnWhereItsScanHasStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, madeID := deepBed(t)
		busy, _ := s.Machine.Channel("busy")

		all, nextUntil, err := s.service.Many(t.Context(), ManyQuery{ChannelIndex: busy.Index, IDs: []string{"unknown", madeID}})
		require.NoError(t, err)
		require.Len(t, all, 1, "an id that a node made is found by its time")
		require.False(t, all[0].Incomplete)
		require.NotZero(t, nextUntil)

		for until := nextUntil; until != 0; until = nextUntil {
			_, nextUntil, err = s.service.Many(t.Context(), ManyQuery{ChannelIndex: busy.Index, IDs: []string{"unknown"}, Until: until})
			require.NoError(t, err)
			require.Less(t, nextUntil, until)
		}
	})
}

func TestManyNamesTheParkedBatchOfEachOfItsEvents(t *testing.T) {
	for _, window := range []time.Duration{0, time.Hour} {
		s, em := hooked(t, func(c *spec.Channel) {
			c.Dedup.Window = spec.Duration(window)
			c.Order = spec.OrderTotal
			c.Emitters[0].Batch = spec.Batch{Events: 2, Linger: spec.Duration(time.Minute)}
		})
		sent := s.Send("orders", "head", "member", "behind", "behind too")

		failure := failed(1, s.Now(), delivery.ClassTransient)
		failure.Last = 2
		failure.Wait = command.Wait{Head: event.Position{Index: sent.Index}, Parked: true}
		require.Equal(t, command.OK, s.Report(em, failure))
		batch, _ := s.Machine.StuckAt(em.EmitterRef, 1)
		require.Equal(t, fsm.StateParked, batch.State)

		all, _, err := s.service.Many(t.Context(), ManyQuery{ChannelIndex: em.ChannelIndex, IDs: []string{"member", "behind", "head"}})
		require.NoError(t, err)

		got := map[string]apitype.Delivery{}
		for _, found := range all {
			got[found.ID] = found.Events[0].Deliveries[0]
		}
		require.Len(t, got, 3)

		for _, id := range []string{"head", "member"} {
			require.True(t, got[id].Parked, id)
			require.Equal(t, batch.ID, got[id].DeadLetterID, id)
			require.EqualValues(t, 2, got[id].StuckEvents, id)
		}
		require.False(t, got["behind"].Parked)
		require.Empty(t, got["behind"].DeadLetterID, "an event that only waits behind the batch can't be replayed with it")
	}
}
