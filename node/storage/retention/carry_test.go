package retention

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

// Two channels share entries, so their carried runs have the same numbers, and duplicates leave gaps in the positions.
func TestTheLeaderCarriesEachEventWithItsNumberPositionAndStamp(t *testing.T) {
	b := testbed.New(t)
	channels := []uint64{b.Put(channel("one", time.Second, 2)).Index, b.Put(channel("two", time.Second, 2)).Index}
	for i := range 3 {
		id := func(s string) string { return fmt.Sprint(s, i) }
		b.Commit(b.Request("one", id("a"), id("a"), id("b"), id("c")), b.Request("two", id("x"), id("y"), id("z")))
		b.Advance(time.Millisecond)
	}
	type seen struct {
		id    string
		at    event.Position
		stamp int64
	}
	see := func(it logread.Item) seen {
		e, err := it.Request.Event(it.I)
		require.NoError(t, err)
		return seen{e.ID, it.Position(), it.Request.StampOf(it.I)}
	}
	numbered := func(channelIndex, from uint64) (all []seen) {
		applied, _ := b.Machine.Applied()
		require.NoError(t, logread.New(b.Log, b.Machine, 1<<20).Numbered(t.Context(), channelIndex, from, applied, nil, func(n logread.Numbered) bool {
			require.Equal(t, from+uint64(len(all)), n.Seq)
			all = append(all, see(n.Item))
			return n.Seq < 9
		}))
		return all
	}
	before := [][]seen{numbered(channels[0], 1), numbered(channels[1], 1)}

	k, _, _ := keeperOn(b)
	carried, _ := b.Machine.Applied()
	k.pass, k.budget = carried+1, 1<<20
	require.NoError(t, k.carry(t.Context()))
	b.Log.(*testbed.MemLog).DropBefore(carried + 1)
	require.Equal(t, before, [][]seen{numbered(channels[0], 1), numbered(channels[1], 1)})
}
