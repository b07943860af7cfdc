package retention

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

// carriesIn returns the carry commands of one entry.
func carriesIn(t *testing.T, b *testbed.Bed, index uint64) (carries []command.Carry) {
	var stored raft.Log
	require.NoError(t, b.Log.GetLog(index, &stored))
	entry, err := command.DecodeEntry(stored.Data)
	require.NoError(t, err)

	for _, encoded := range entry.Commands {
		decoded, _ := command.Decode(encoded) // only a carry matters here
		if carry, ok := decoded.(command.Carry); ok {
			carries = append(carries, carry)
		}
	}
	return carries
}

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

// carryAll runs a pass over the whole log with that budget. It returns the new carry commands, by their first event.
func carryAll(t *testing.T, b *testbed.Bed, k *LogKeeper, budget int64) (carries []command.Carry) {
	before := b.Applied()
	if k.pass == 0 {
		k.pass = before + 1
	}
	k.budget = budget
	require.NoError(t, k.carry(t.Context()))

	for index := before + 1; index <= b.Applied(); index++ {
		carries = append(carries, carriesIn(t, b, index)...)
	}
	slices.SortFunc(carries, func(x, y command.Carry) int { return int(x.First) - int(y.First) })
	return carries
}

func eventsOf(carries []command.Carry) (counts []uint64) {
	for _, c := range carries {
		counts = append(counts, command.CountSpans(c.Spans))
	}
	return counts
}

// withBacklog returns a keeper whose channel has pending events of that size, three in each entry.
func withBacklog(t *testing.T, entries, eventBytes int) (_ *testbed.Bed, _ *LogKeeper, channelIndex uint64) {
	b := testbed.New(t)
	channelIndex = b.Put(channel("orders", 0, 1)).Index

	e := testbed.Event("")
	e.DataKind = event.DataText
	e.Data = slices.Repeat([]byte("x"), eventBytes)
	for range entries {
		b.Commit(b.RequestOf("orders", e, e, e))
	}

	k, _, _ := keeperOn(b)
	return b, k, channelIndex
}

func TestACarryIsCutIntoCommandsOfLimitedSize(t *testing.T) {
	for name, c := range map[string]struct {
		mostEvents, eventBytes int
		want                   []uint64
	}{
		"one command":                    {0, 1, []uint64{6}},
		"exactly full":                   {6, 1, []uint64{6}},
		"one event more":                 {5, 1, []uint64{5, 1}},
		"cut inside an entry":            {2, 1, []uint64{2, 2, 2}},
		"cut by bytes":                   {0, 15 << 10, []uint64{4, 2}},
		"events larger than the command": {0, 65 << 10, []uint64{1, 1, 1, 1, 1, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			b, k, channelIndex := withBacklog(t, 2, c.eventBytes)
			k.CarrySizes.Events = c.mostEvents
			want := shown(t, b, channelIndex)

			// The second pass carries the copies.
			for range 2 {
				end := b.Applied() + 1
				require.Equal(t, c.want, eventsOf(carryAll(t, b, k, maxBudget)))
				require.GreaterOrEqual(t, b.Machine.Floor(), end)

				b.Log.(*testbed.MemLog).DropBefore(end)
				require.Equal(t, want, shown(t, b, channelIndex))
			}
		})
	}
}

func TestACarryTakesOneSpanForTheEventsOfOneEntry(t *testing.T) {
	b, k, _ := withBacklog(t, 2, 1)
	carryAll(t, b, k, maxBudget)
	require.EqualValues(t, 2, b.Machine.CarriedSpans())
}

func TestACarryThatRunsOutOfBudgetResumesInTheMiddleOfItsRange(t *testing.T) {
	b, k, channelIndex := withBacklog(t, 2, 1)
	k.CarrySizes.Events = 4
	want, end := shown(t, b, channelIndex), b.Applied()+1

	require.Equal(t, []uint64{4}, eventsOf(carryAll(t, b, k, 1)))
	require.Equal(t, []uint64{2}, eventsOf(carryAll(t, b, k, maxBudget)))
	require.Zero(t, k.pass)

	b.Log.(*testbed.MemLog).DropBefore(end)
	require.Equal(t, want, shown(t, b, channelIndex))
}

func TestACarryAsksForMoreRangesUntilNoneIsLeft(t *testing.T) {
	b, k, _ := withBacklog(t, 3, 1)
	k.CarrySizes.List = 2

	// Every other event stays pending, which makes five ranges.
	e := b.Own(b.Emitter("orders", "out"), "n1")
	for seq := uint64(2); seq < 9; seq += 2 {
		require.Equal(t, command.OK, b.Report(e, command.Outcome{First: seq, Last: seq, Kind: delivery.Delivered}))
	}

	end := b.Applied() + 1
	require.Equal(t, []uint64{1, 1, 1, 1, 1}, eventsOf(carryAll(t, b, k, maxBudget)))
	require.GreaterOrEqual(t, b.Machine.Floor(), end)
}

func TestACarryReportsACommandThatFails(t *testing.T) {
	errNoLeader := errors.New("no leader")

	// The keeper waits for a large command at once, and for small ones at the end.
	for _, eventBytes := range []int{1, 65 << 10} {
		b, k, _ := withBacklog(t, 1, eventBytes)
		b.BeforePropose = func(context.Context, []byte) error { return errNoLeader }

		k.budget = maxBudget
		moved, err := k.carryRanges(t.Context(), k.neededBelow(b.Applied()+1))
		require.ErrorIs(t, err, errNoLeader)
		require.Zero(t, moved)
	}
}

func TestACarryDoesNotCountEventsThatWereResolvedMeanwhile(t *testing.T) {
	b, k, _ := withBacklog(t, 1, 1)
	e := b.Own(b.Emitter("orders", "out"), "n1")
	b.BeforePropose = func(context.Context, []byte) error {
		b.Report(e, command.Outcome{First: 1, Last: 3, Kind: delivery.Delivered})
		return nil
	}

	k.budget = maxBudget
	moved, err := k.carryRanges(t.Context(), k.neededBelow(b.Applied()+1))
	require.NoError(t, err)
	require.Zero(t, moved)
}

func TestACarryReportsAnEntryThatItCannotReadUnlessItIsDeleted(t *testing.T) {
	b, k, _ := withBacklog(t, 1, 1)
	log, needed := b.Log.(*testbed.MemLog), k.neededBelow(b.Applied()+1)
	k.budget = maxBudget

	errDisk := errors.New("the disk fails")
	log.BeforeRead = func(uint64) error { return errDisk }
	_, err := k.carryRanges(t.Context(), needed)
	require.ErrorIs(t, err, errDisk)

	// The events were delivered and deleted after the keeper had listed them.
	log.BeforeRead = nil
	e := b.Own(b.Emitter("orders", "out"), "n1")
	b.Report(e, command.Outcome{First: 1, Last: 3, Kind: delivery.Delivered})
	b.Commit(command.Yield{Index: b.Applied()})
	log.DropBefore(b.Machine.Horizon())

	moved, err := k.carryRanges(t.Context(), needed)
	require.NoError(t, err)
	require.Zero(t, moved)
}
