package api

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
)

func TestACursorKeepsItsPositionAndSortsLikeIt(t *testing.T) {
	timeline, other := fsm.Timeline{ID: [16]byte{1}}, fsm.Timeline{ID: [16]byte{2}}

	var written []event.Position
	for _, ordinal := range []uint32{0, 1, 2, 3, 4, 999, 1000, event.MaxEvents} {
		c := cursor{Position: event.Position{Index: 7, Ordinal: ordinal}}.in(timeline)
		for _, c.skips = range []bool{true, false} {
			parsed, err := parseCursor(c.String())
			require.NoError(t, err)
			require.Equal(t, c, parsed)
		}
		require.True(t, c.isIn(timeline))
		require.False(t, c.isIn(other))

		p, err := event.ParsePosition(c.String())
		require.NoError(t, err, "a client of 0.3.0 parses it")
		written = append(written, p)
	}
	require.True(t, slices.IsSortedFunc(written, event.Position.Compare))
}

// elect begins a new leader's timeline.
func (s *surface) elect(id byte) { s.Commit(command.Timeline{ID: [16]byte{id}}) }

// twoFutures returns two clusters whose logs are the same up to the events "a" and "b", which are in different timelines.
func twoFutures(t *testing.T) (lost, present *surface) {
	lost, present = newSurface(t), newSurface(t)
	for _, s := range []*surface{lost, present} {
		s.Commit(command.Feature{Level: fsm.FeatureLevel})
		s.Put(orders())
		s.elect(1)
		s.Send("orders", "a")
		s.elect(2)
		s.Send("orders", "b")
	}
	return lost, present
}

// goesOnWith requires that a cursor is rejected, and returns the events from where the response points.
func (s *surface) goesOnWith(from string) []string {
	s.t.Helper()
	first := s.get("/v1/channels/orders/events?from="+from).problem(410, apitype.KindRewound).First
	return s.tail(fmt.Sprint("?from=", first)).ids
}

func TestACursorFromALostPartOfTheLogIsSentToWhereTheLogsPart(t *testing.T) {
	lost, present := twoFutures(t)
	shared := lost.tail("").next
	lost.Send("orders", "c")
	lost.Send("orders", "d", "e", "f")
	atEnd, inEntry := lost.tail("").next, lost.tail("?limit=5").next

	present.elect(3)
	require.Empty(t, present.goesOnWith(atEnd), "the log is still shorter")

	present.Send("orders", "x", "y", "z")
	present.elect(4)
	present.Send("orders", "w")
	for _, from := range []string{atEnd, inEntry} {
		require.Equal(t, []string{"x", "y", "z", "w"}, present.goesOnWith(from))
	}
	require.Equal(t, []string{"x", "y", "z", "w"}, present.tail("?from="+shared).ids)
}

func TestACursorFromAWhollyLostTimelineIsSentToTheOldestEvent(t *testing.T) {
	lost, present := twoFutures(t)
	lost.elect(3)
	lost.Send("orders", "c")
	present.elect(4)
	present.Send("orders", "x")

	require.Equal(t, []string{"a", "b", "x"}, present.goesOnWith(lost.tail("").next))
}

func TestCursorsGetATagOnlyFromTheSecondLevelAndOlderOnesKeepWorking(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	sent := s.Send("orders", "a", "b")

	old := s.tail("?limit=1").next
	require.Equal(t, fmt.Sprint(sent.Index, ".1"), old)

	s.Commit(command.Feature{Level: fsm.FeatureLevel})
	s.Send("orders", "c")
	page := s.tail("?limit=1&from=" + old)
	require.Equal(t, []string{"b"}, page.ids)

	next, _ := apitype.ParsePosition(page.next)
	require.True(t, next.HasTag())
	require.Equal(t, []string{"c"}, s.tail("?from="+page.next).ids)
}

func TestAfterARestoreAPlainPositionBeyondTheEndIsSentBack(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	s.Send("orders", "a")
	s.Machine.Fork([16]byte{0xa})
	end := s.Send("orders", "b").Index

	require.Empty(t, s.tail(fmt.Sprint("?from=", end, ".1")).ids)
	require.Empty(t, s.tail(fmt.Sprint("?from=", end+2)).ids, "another node may know of more of Raft's own entries")
	require.Equal(t, []string{"a", "b"}, s.goesOnWith(fmt.Sprint(end+1, ".1")))
	require.Equal(t, []string{"a", "b"}, s.goesOnWith(fmt.Sprint(end+30)))
}

func TestAnElectionDoesNotRewindAPositionInTheFuture(t *testing.T) {
	_, s := twoFutures(t)
	next := s.tail(fmt.Sprint("?from=", s.Applied()+5)).next

	s.elect(3)
	require.Equal(t, next, s.tail("?from="+next).next)
}

func TestANodeThatIsCutOffKeepsACursorThatIsAheadOfIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ahead, s := twoFutures(t)
		ahead.elect(3)
		ahead.Send("orders", "c")
		from := ahead.tail("").next
		s.hangInReadIndex()

		began := time.Now()
		require.Equal(t, from, s.tail("?from="+from).next)
		require.Equal(t, maxCatchUp, time.Since(began))
		require.Equal(t, 503, s.get("/v1/channels/orders/events?wait=1s&from="+from).code)
	})
}
