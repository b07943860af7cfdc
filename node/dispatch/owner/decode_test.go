package owner

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/event"
	"penstock/node/internal/testbed"
)

func liveHeap() int {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // empties the pools
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

func TestASmallEventDoesNotKeepItsRequestAlive(t *testing.T) {
	const requests, large = 16, 512 << 10
	incompressible := make([]byte, large)
	_, _ = rand.Read(incompressible)

	for name, data := range map[string][]byte{"compressed": bytes.Repeat([]byte("x"), large), "plain": incompressible} {
		b, _ := testbed.NewOnWAL(t)
		b.Put(orders(cutting(1)))
		owned(b)

		for i := range requests {
			neighbour := testbed.Event(fmt.Sprint("large", i))
			neighbour.DataKind, neighbour.Data = event.DataBinary, data
			b.Commit(b.RequestOf("orders", testbed.Event(fmt.Sprint("small", i)), neighbour))
		}

		s := sourceOf(b, 1)
		var waiting []emit.Batch
		for i := range uint64(requests) {
			small, err := s.Next(t.Context(), 2*i)
			require.NoError(t, err)
			require.Equal(t, testbed.Event(fmt.Sprint("small", i)).Data, small.Deliveries[0].Event.Data)
			waiting = append(waiting, small)
		}

		// The heap shrinks by whatever only the waiting batches kept alive.
		with := liveHeap()
		runtime.KeepAlive(waiting)
		require.Less(t, with-liveHeap(), large, name)
		runtime.KeepAlive(s)
	}
}
