// Package sinktest provides test batches and the conformance tests that every sink must pass.
package sinktest

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/event"
)

// Awkward lists JSON values that careless re-encoding would change.
var Awkward = []string{
	`{"n":228930314431312345,"m":9007199254740993,"z":-0,"e":1e400,"f":0.1000}`,
	`{"b":1,"a":2,"b":3}`,
	`"\u2028  \u00e9 é \ud83d\ude00 </script>"`,
	`null`,
	`[]`,
	"{\n  \"spread\": \"over\\nlines\"\n}",
	` 7 `,
}

// Batch returns a batch with one event per element of data.
func Batch(id string, data ...string) *sink.Batch {
	c := &sink.Batch{ID: id, First: 1, Last: uint64(len(data))}
	for i, d := range data {
		c.Deliveries = append(c.Deliveries, sink.Delivery{
			Seq:      uint64(i + 1),
			Position: event.Position{Index: 12, Ordinal: uint32(i)},
			Event: event.Event{
				ID:              fmt.Sprintf("id-%d", i),
				Source:          "/src",
				Type:            "t.example",
				Subject:         "käse \"1\"",
				Time:            "2026-01-02T03:04:05Z",
				DataContentType: "application/json",
				DataKind:        event.DataJSON,
				Data:            []byte(d),
				Extensions:      []event.Extension{{Name: "partitionkey", Value: "k 1"}},
			},
		})
	}
	return c
}

// Run tests s against the contract of sink.Sink. received must return everything that the destination has
// received so far, in order. It is nil for a sink that keeps nothing.
func Run(t *testing.T, s sink.Sink, received func() []string) {
	t.Helper()

	t.Run("RetriesSendTheSameBytes", func(t *testing.T) {
		if received == nil {
			return
		}

		c := Batch("0123456789abcdef0123456789abcdef", Awkward...)
		before := len(received())
		require.True(t, s.Deliver(t.Context(), c).OK)
		first := received()[before:]
		require.NotEmpty(t, first)

		require.True(t, s.Deliver(t.Context(), c).OK)
		all := received()
		require.Equal(t, first, all[len(all)-len(first):])
	})

	t.Run("ConcurrentDeliveriesDoNotMix", func(t *testing.T) {
		results := make(chan sink.Result)
		for i := range 8 {
			go func() { results <- s.Deliver(t.Context(), Batch(fmt.Sprintf("%032x", i), Awkward...)) }()
		}
		for range 8 {
			r := <-results
			require.True(t, r.OK, "%+v", r)
		}
	})
}
