package explain

import (
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

// A lost entry has an unknown number of events. Counting across it would show the state of another delivery.
func TestAScanNumbersNothingAcrossAnEntryThatIsLost(t *testing.T) {
	s, em := hooked(t, func(c *spec.Channel) { c.Dedup.Window = 0 })
	s.Send("orders", "", "")
	index := s.Send("orders", "", "").Index
	s.Send("orders", "", "")
	require.NoError(t, s.Log.StoreLogs([]*raft.Log{logread.LostEntry(index, 1)}))
	require.Equal(t, command.OK, s.Report(em, outcome(delivery.Delivered, 1, s.Now()), outcome(delivery.Delivered, 2, s.Now())))

	out := s.find("made")
	require.True(t, out.Incomplete, "an unknown number of events is missing")
	require.Len(t, out.Events, 2)
	for _, e := range out.Events {
		require.Equal(t, "pending", e.Deliveries[0].State)
		require.Contains(t, e.Deliveries[0].Next, fmt.Sprintf("entry %d is lost", index), "its owner cannot send it either")
		require.Empty(t, e.Deliveries[0].BatchID)
	}
}

// Past the dedup window, explain scans the log. The log may begin anywhere between two points of the channel. Numbers
// are counted from the tip, so a delivery is never mistaken for its neighbour.
func TestAScanNumbersEventsWhereverTheLogBegins(t *testing.T) {
	s := newBed(t)
	c := orders()
	c.Emitters = []spec.Emitter{hook("billing")}
	c.Retention.Keep = spec.Duration(time.Minute)
	c.Dedup.Window = spec.Duration(time.Second)
	s.Put(c)

	other := orders()
	other.Name = "other"
	other.Retention.Keep = spec.Duration(time.Minute)
	s.Put(other)
	em := s.Own(s.Emitter("orders", "billing"), "n1")

	for i := range 10 {
		s.Send("orders", fmt.Sprint("old", i))
	}
	require.Equal(t, command.OK, s.Report(em, command.Outcome{First: 1, Last: 10, Kind: delivery.Delivered, Attempts: 1, At: 1}))
	s.Send("orders", "x", "y") // 11 and 12
	require.Equal(t, command.OK, s.Report(em, outcome(delivery.Delivered, 11, s.Now())))

	s.Advance(30 * time.Second)
	s.Send("other", "o")
	s.Advance(50 * time.Second)
	s.Commit(command.Tick{})
	s.Commit(command.Tick{})
	for range 20 { // close the generations of the dedup window
		s.Advance(10 * time.Second)
		s.Send("other", fmt.Sprint(s.Now()))
	}

	require.Empty(t, s.Machine.Lookup(event.IDHashOf("y")), "past the dedup window")
	first := s.Machine.Horizon()
	point, ok := s.Machine.Point(em.ChannelIndex, 10)
	require.True(t, ok)
	require.Less(t, point.Index, first, "the log begins between two points")

	require.Equal(t, "pending", s.delivery("y").State)
	require.Equal(t, "delivered", s.delivery("x").State)
}

func TestAScanReadsEachEntryOnce(t *testing.T) {
	s := newBed(t)
	for i := range 5 {
		c := orders()
		c.Name = fmt.Sprint("c", i)
		c.Emitters = []spec.Emitter{hook("a"), hook("b"), hook("c")}
		s.Put(c)
	}

	for range 20 {
		s.Send("c0", "")
	}

	log := s.Log.(*testbed.MemLog)
	before := log.Reads()
	s.requireNotFound("none")

	last, err := log.LastIndex()
	require.NoError(t, err)
	require.LessOrEqual(t, log.Reads()-before, int(last))
}

func TestExplainLimitsTheNumberOfEvents(t *testing.T) {
	s := newBed(t)
	s.Put(orders())
	for range maxExplained + 5 {
		s.Send("orders", "")
	}
	out := s.find("made")
	require.Len(t, out.Events, maxExplained)
	require.True(t, out.Incomplete)

	for i := range maxExplained + 1 { // which the dedup window knows
		e := testbed.Event("same")
		e.Source = fmt.Sprint("/", i)
		s.Commit(s.RequestOf("orders", e))
	}
	known := s.find("same")
	require.Len(t, known.Events, maxExplained)
	require.True(t, known.Incomplete)
}
