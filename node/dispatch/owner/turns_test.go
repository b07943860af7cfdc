package owner

import (
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/node/internal/testbed"
)

func TestAChannelsReloadsTakeTurnsAndLeaveOneForOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := testbed.New(t)
		b.Put(orders(cutting(1)))
		other := orders(cutting(1))
		other.Name = "honest"
		b.Put(other)
		owned(b)
		slow := b.Send("orders", "a").Index
		b.Send("honest", "b")
		evil := sourceOf(b, 1) // its cache keeps nothing
		honest := &source{machine: b.Machine, reader: evil.reader, ref: b.Emitter("honest", "out").EmitterRef}
		require.Len(t, walk(t, evil, 0), 1)
		require.Len(t, walk(t, honest, 0), 1)

		var reading atomic.Int64
		finish := make(chan struct{})
		defer close(finish)
		b.Log.(*testbed.MemLog).BeforeRead = func(index uint64) error {
			if index == slow {
				reading.Add(1)
				<-finish
			}
			return nil
		}
		for range 4 * runtime.GOMAXPROCS(0) {
			go func() { _, _ = evil.Next(t.Context(), 0) }()
		}
		synctest.Wait()
		require.EqualValues(t, max(1, runtime.GOMAXPROCS(0)/2), reading.Load())
		_, err := honest.Next(t.Context(), 0)
		assert.NoError(t, err, "another channel reads again")
	})
}
