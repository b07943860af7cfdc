package pending

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// windowOf returns a window whose events are due in the reverse of the log's order.
func windowOf(events, limit int) *window {
	w := &window{limit: limit}
	for due := range events {
		w.places = append(w.places, Cursor{Due: int64(due), Seq: uint64(events - due)})
	}
	return w
}

func (w *window) selectAt(place Cursor, id string) {
	w.add(Delayed{ID: ID{Seq: place.Seq}, Due: place.Due, EventID: id})
}

func TestAWindowThatWasCutOffKeepsOnlyTheEventsBeforeTheFirstUnreadOne(t *testing.T) {
	w := windowOf(10, 10)
	w.selectAt(w.places[8], "later")
	w.selectAt(w.places[1], "sooner")

	w.late = true
	w.endBefore(w.places[4])
	w.trim()

	require.Len(t, w.places, 4)
	require.Len(t, w.found, 1)
	require.Equal(t, "sooner", w.found[0].EventID)
	require.Less(t, w.nextSize(10), 10)
}

func TestAWindowHoldsABoundedAmountOfLongNames(t *testing.T) {
	const events, idBytes = 5000, 4096
	w := windowOf(events, MaxPage)
	places := w.places

	for i := range events {
		w.selectAt(places[events-1-i], strings.Repeat("x", idBytes))
		require.LessOrEqual(t, w.bytes, 2*maxPageBytes)
	}
	w.trim()

	require.Len(t, w.found, maxPageBytes/idBytes)
	require.Equal(t, places[:len(w.found)], w.places)
}
