package pending

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAWindowHoldsABoundedAmountOfLongNames(t *testing.T) {
	const events, idBytes = 5000, 4096

	// The events are due in the reverse of the log's order.
	var places []Cursor
	for due := range events {
		places = append(places, Cursor{Due: int64(due + 1), Seq: uint64(events - due)})
	}
	w := newWindow(Cursor{}, places, false)

	for _, place := range w.unread[0] {
		w.add(Delayed{ID: ID{Seq: place.Seq}, Due: place.Due, EventID: strings.Repeat("x", idBytes)})
		require.LessOrEqual(t, w.bytes, maxFoundBytes+maxFoundBytes/4)
	}
	w.finish()

	require.Len(t, w.found, maxFoundBytes/idBytes)
	require.Equal(t, places[len(w.found)-1], w.last)
	require.True(t, w.goesOn)

	page, rest := w.page(Cursor{}, MaxPage, func(ID) bool { return true })
	require.Len(t, page, maxPageBytes/idBytes)
	require.True(t, rest)
}

func TestANodeKeepsFewWindowsAndNeverReplacesOneThatIsBeingRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var kept keptWindows
		unread := func() *window { return newWindow(Cursor{}, []Cursor{{Due: 1}}, false) }

		finished := unread()
		finished.finish()
		require.NoError(t, kept.keep(listKey{scope: "finished"}, finished))

		for id := range uint32(maxKeptWindows) {
			time.Sleep(time.Second)
			require.NoError(t, kept.keep(listKey{id: id}, unread()))
		}
		require.Nil(t, kept.take(listKey{scope: "finished"}))
		require.ErrorIs(t, kept.keep(listKey{scope: "new"}, unread()), ErrTooManyLists)

		time.Sleep(readingTime)
		require.NoError(t, kept.keep(listKey{scope: "new"}, unread()))
		require.Nil(t, kept.take(listKey{id: 0}))
		require.NotNil(t, kept.take(listKey{id: 1}))

		time.Sleep(keptTime)
		kept.expire()
		require.Empty(t, kept.byList)
	})
}
