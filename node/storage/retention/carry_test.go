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

// Two channels share entries, so their carried runs have the same numbers, and repeats leave gaps in the positions.
func TestAReaderFindsEachCarriedEventAsItWasFromAnyStart(t *testing.T) {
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
			return true
		}))
		return all
	}
	before := [][]seen{numbered(channels[0], 1), numbered(channels[1], 1)}

	k, _, _ := keeperOn(b)
	carried, _ := b.Machine.Applied()
	k.pass, k.budget = carried+1, 1<<20
	require.NoError(t, k.carry(t.Context()))
	b.Commit(b.Request("one", "later"), b.Request("two", "later"))
	b.Log.(*testbed.MemLog).DropBefore(carried + 1)
	applied, _ := b.Machine.Applied()
	r := logread.New(b.Log, b.Machine, 1<<20)

	for c, channelIndex := range channels {
		want := append(before[c], numbered(channelIndex, uint64(len(before[c])+1))...)
		require.Len(t, want, len(before[c])+1)
		var next event.Position
		for i, e := range want {
			require.Equal(t, want[i:], numbered(channelIndex, uint64(i+1)))
			it, err := r.At(channelIndex, e.at)
			require.NoError(t, err)
			require.Equal(t, e, see(it))

			var rest, step []seen
			_, err = r.Scan(t.Context(), channelIndex, e.at, applied, func(it logread.Item) bool { rest = append(rest, see(it)); return true })
			require.NoError(t, err)
			require.Equal(t, want[i:], rest)
			next, err = r.Resume(t.Context(), channelIndex, next, applied, func(it logread.Item) bool { step = append(step, see(it)); return false })
			require.NoError(t, err)
			require.Equal(t, []seen{e}, step)
		}
	}

	other := before[1][0].at
	_, err := r.At(channels[0], other)
	require.ErrorAs(t, err, new(*logread.GoneError), "the next carried event does not stand in")
	_, err = r.Scan(t.Context(), channels[0], other, applied, func(logread.Item) bool { return true })
	require.ErrorAs(t, err, new(*logread.GoneError))
}
