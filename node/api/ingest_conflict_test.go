package api

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
)

func TestAReusedIdempotencyKeyIsAnError(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	const key = "Idempotency-Key: undefined"
	var first, retry apitype.SendResult
	s.call("POST", ordersPath, `{"cents":1}`, jsonType, key).ok(&first)

	p := s.call("POST", ordersPath, `{"cents":2}`, jsonType, key).problem(422, "reused-id")
	require.Equal(t, "no", p.Committed)
	require.Contains(t, p.Detail, fmt.Sprintf(`The first event with the id "undefined/0" is stored at %d.0`, first.Index))
	require.Nil(t, p.Ordinal, "an ordinal would tell a producer to send the other events again")
	require.Zero(t, p.RetryAfterSeconds)
	require.Equal(t, map[string]float64{"orders reused-id": 1}, s.rejected())

	// Data is compared byte for byte, and the rejections leave the first event as it is.
	s.call("POST", ordersPath, `{"cents": 1}`, jsonType, key).problem(422, "reused-id")
	s.call("POST", ordersPath, `{"cents":1}`, jsonType, key).ok(&retry)
	require.Equal(t, apitype.SendResult{Index: retry.Index, Duplicates: 1}, retry)
	require.Len(t, s.storedEvents(), 1)
}

func TestARequestOfConflictsAloneIsRejectedOnEveryRoute(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	s.call("POST", ordersPath, batch("a=1", "b=1"), batchType).ok(nil)

	s.call("POST", ordersPath, batch("a=2", "b=2"), batchType).problem(422, "reused-id")
	s.call("POST", ordersPath+"?detail=1", batch("a=2", "a=2"), batchType).problem(422, "reused-id")
	s.call("POST", ordersPath+".json", batch("b=2"), jsonType).problem(422, "reused-id")
}

func TestConflictsAreListedInEveryOtherResponse(t *testing.T) {
	for name, c := range map[string]struct {
		query    string
		events   []string
		idFrom   []string
		accepted int
		want     []string
	}{
		"beside a new event":        {events: []string{"new=1", "b=2"}, accepted: 1, want: []string{"1 b"}},
		"beside a duplicate":        {events: []string{"a=2", "b=1", "a=3"}, want: []string{"0 a", "2 a"}},
		"within the request":        {events: []string{"new=1", "new=2"}, accepted: 1, want: []string{"1 new"}},
		"with a source offset":      {query: "?source=s&offset=7:1", events: []string{"a=2"}, want: []string{"0 a"}},
		"on a channel with id_from": {idFrom: []string{"/id"}, events: []string{"a=2"}, want: []string{"0 a"}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSurface(t)
			channel := orders()
			channel.IDFrom = c.idFrom
			s.Put(channel)
			s.call("POST", ordersPath, batch("a=1", "b=1"), batchType).ok(nil)

			var got, again apitype.SendResult
			s.call("POST", ordersPath+c.query, batch(c.events...), batchType).ok(&got)
			require.Equal(t, c.accepted, got.Accepted)
			require.Equal(t, len(c.want), got.Conflicts)
			require.Empty(t, s.rejected())

			s.call("POST", ordersPath+"?detail=1", batch("a=1", "b=1", "new=1"), batchType).ok(&again)
			positions := map[string]apitype.Position{}
			for _, e := range again.Events {
				positions[e.ID] = e.Position
			}

			var listed []string
			for _, conflict := range got.Conflicting {
				listed = append(listed, fmt.Sprint(conflict.Ordinal, " ", conflict.ID))
				require.Equal(t, positions[conflict.ID], conflict.DuplicateOf)
			}
			require.Equal(t, c.want, listed)
		})
	}
}

func TestARequestWithReusedIDsCountsOnceInTheFinding(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		s.call("POST", ordersPath, batch("a=1", "b=1"), batchType).ok(nil)

		// Rejections become a finding once they have gone on for a minute.
		for range 2 {
			s.Advance(time.Minute)
			s.call("POST", ordersPath, batch("a=2", "b=2"), batchType).problem(422, "reused-id")
			s.call("POST", ordersPath, batch("a=2", "b=1"), batchType).ok(nil)
		}
		require.Contains(t, s.get("/v1/status").ok(nil).body, "4 requests with the id of an earlier event")
	})
}

func TestConflictsAreAllCountedButTheirListIsBounded(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	var events []string
	for i := range 1002 {
		events = append(events, fmt.Sprint("a=", i))
	}

	var got apitype.SendResult
	s.call("POST", ordersPath, batch(events...), batchType).ok(&got)
	require.Equal(t, 1001, got.Conflicts)
	require.Len(t, got.Conflicting, 1000)
}

func TestAPoisonEventKeepsItsID(t *testing.T) {
	s := newSurface(t)
	channel := orders()
	channel.OnInvalid = "poison"
	channel.Schema = []byte(`{"const":"valid"}`)
	s.Put(channel)
	var got apitype.SendResult
	s.call("POST", ordersPath, batch("a=invalid", "b=valid"), batchType).ok(&got)
	require.Equal(t, 1, got.Poisoned)

	s.call("POST", ordersPath, batch("a=valid"), batchType).problem(422, "reused-id")
	s.call("POST", ordersPath, batch("b=invalid"), batchType).problem(422, "reused-id")
}

func TestARetryWithAnotherTimeIsNoConflict(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	var got apitype.SendResult
	for _, at := range []string{`,"time":"2026-01-01T00:00:00Z"`, `,"time":"2026-01-01T00:00:05Z"`, ""} {
		s.call("POST", ordersPath, `[{"specversion":"1.0","id":"a","source":"/s","type":"t"`+at+`}]`, batchType).ok(&got)
		require.Zero(t, got.Conflicts)
	}

	stored := s.storedEvents()
	require.Len(t, stored, 1)
	require.Equal(t, "2026-01-01T00:00:00Z", stored[0].Time)
}
