package deadletter

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/testkit/heap"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

// Replays and rebuilds count the bytes of the events that they load.
func TestALoadedDeadLetterDoesNotKeepItsRequest(t *testing.T) {
	b := testbed.New(t)
	ch := b.Put(spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone})

	// Each request has a small event, which is loaded below, and a large one.
	large := testbed.Event("")
	large.Data, large.DataKind = make([]byte, 900<<10), event.DataBinary
	var at []event.Position
	for range 20 {
		index, _ := b.Commit(b.RequestOf("c", testbed.Event(""), large))
		at = append(at, event.Position{Index: index})
	}

	kept := heap.Kept(func() any {
		var all []event.Event
		for _, p := range at {
			e, err := Load(logread.New(b.Log, b.Machine, 0), &fsm.FailedDelivery{EmitterRef: delivery.EmitterRef{ChannelIndex: ch.Index}, Position: p})
			require.NoError(t, err)
			all = append(all, e.Event)
		}
		return all
	})

	// Keeping just two of the requests would exceed this limit.
	require.Less(t, kept, int64(1<<20))
}
