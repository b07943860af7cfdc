package api

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/node/ingest"
)

const (
	detailPath    = ordersPath + "?detail=1"
	preferMinimal = "Prefer: return=minimal"
)

// withAndWithoutPreference makes the same request to two nodes that each have the event "old".
func withAndWithoutPreference(t *testing.T, channel spec.Channel, body string, headers ...string) (preferred, full apitype.SendResult) {
	send := func(headers ...string) (result apitype.SendResult) {
		s := newSurface(t)
		s.Put(channel)
		s.call("POST", ordersPath, batch("old=1"), batchType).ok(nil)
		s.call("POST", detailPath, body, headers...).ok(&result)
		return result
	}
	return send(append(headers, preferMinimal)...), send(headers...)
}

func TestTheShortResponseImpliesTheFullOne(t *testing.T) {
	ids := []string{"a", "b", "c"}
	for _, channel := range []spec.Channel{orders(), splitting(func(c *spec.Channel) { c.IDFrom = []string{"/n"} })} {
		short, full := withAndWithoutPreference(t, channel, batch(ids...), batchType)
		require.Empty(t, short.Events)

		for i, id := range ids {
			position := apitype.Position{Index: short.First.Index, Ordinal: short.First.Ordinal + uint32(i)}
			short.Events = append(short.Events, apitype.SentEvent{ID: id, Source: "/s", Position: position, Deduplicated: true})
		}
		short.First = apitype.Position{}
		require.Equal(t, full, short)
	}
}

func TestTheResponseListsEventsThatTheProducerCannotWorkOut(t *testing.T) {
	poisoning, derivingIDs := orders(), orders()
	poisoning.Types, poisoning.OnInvalid = []string{"t"}, "poison"
	derivingIDs.IDFrom = []string{"/n"}

	for name, c := range map[string]struct {
		channel spec.Channel
		body    string
		headers []string
	}{
		"a duplicate":                    {orders(), batch("a", "old=1"), []string{batchType}},
		"a duplicate within the request": {orders(), batch("a", "a"), []string{batchType}},
		"a conflict":                     {orders(), batch("a", "old=2"), []string{batchType}},
		"poison":                         {poisoning, strings.Replace(batch("a", "b"), `"t"`, `"other"`, 1), []string{batchType}},
		"no events":                      {orders(), "[]", []string{batchType}},
		"an id of the node":              {orders(), `{}`, []string{jsonType}},
		"an id from a key":               {orders(), `{}`, []string{jsonType, "Idempotency-Key: k"}},
		"an id from the data":            {derivingIDs, `{"n":1}`, []string{jsonType}},
		"a body that is split":           {splitting(func(*spec.Channel) {}), twoAlerts, []string{jsonType}},
	} {
		t.Run(name, func(t *testing.T) {
			preferred, full := withAndWithoutPreference(t, c.channel, c.body, c.headers...)
			require.Zero(t, preferred.First)
			require.Len(t, preferred.Events, len(full.Events))
		})
	}
}

func TestOnlyARequestThatAsksForItGetsTheShortResponse(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())

	for i, c := range []struct {
		path, prefer string
		short        bool
	}{
		{detailPath, "return=minimal", true},
		{detailPath, "wait=10, Return=minimal; x=y", true},
		{ordersPath + ".json?detail=1", "return=minimal", true},
		{detailPath, "return=representation", false},
		{ordersPath, "return=minimal", false},
	} {
		contentType := batchType
		if strings.Contains(c.path, ".json") {
			contentType = jsonType
		}

		var result apitype.SendResult
		s.call("POST", c.path, batch(fmt.Sprint(i)), contentType, "Prefer: "+c.prefer).ok(&result)
		require.Equal(t, c.short, !result.First.IsZero(), c)
	}
}

func TestTheShortResponseCountsEarlierRequestsOfTheSameEntry(t *testing.T) {
	receipt := ingest.Receipt{
		RequestResult: command.RequestResult{Index: 812, FirstOrdinal: 5, Accepted: 3},
		Events:        make([]event.Event, 3),
	}
	require.JSONEq(t, `{"index":812,"accepted":3,"duplicates":0,"poisoned":0,"first":"812.5"}`, string(encodeCounts(minimalResponse(receipt))))
}
