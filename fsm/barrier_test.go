package fsm

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// replaceWithKeys gives a channel with a total order and a backlog of two events both keys and a new emitter.
func (r *harness) replaceWithKeys() (old, successor EmitterInfo) {
	c := channelOf("c", singlesEmitter("old"))
	c.Order = spec.OrderTotal
	r.putChannel(c)
	r.send("c", "1", "2")

	c = channelOf("c", singlesEmitter("old"), singlesEmitter("new"))
	c.Order = spec.OrderKey
	c.Emitters[0].Draining = true
	r.putChannel(c)
	r.send("c", "3")
	return r.assignOwner(r.emitter("c", 0)), r.emitter("c", 1)
}

func TestABarrierOpensOnceTheEarlierEventsAreResolved(t *testing.T) {
	r := newHarness(t)
	r.raiseLevel()
	old, successor := r.replaceWithKeys()

	for seq := range uint64(2) {
		require.Equal(t, seq+1, r.m.SendsUpTo(old.EmitterRef), "events that may lack keys go one at a time")
		require.EqualValues(t, 2, r.m.SendsUpTo(successor.EmitterRef))
		require.Equal(t, command.OK, r.report(old, command.Outcome{First: seq + 1, Last: seq + 1, Kind: delivery.Delivered}))
	}
	require.EqualValues(t, uint64(math.MaxUint64), r.m.SendsUpTo(successor.EmitterRef))
}

func TestAChangeFromBeforeTheSecondLevelSetsNoBarrier(t *testing.T) {
	r := newHarness(t)
	_, successor := r.replaceWithKeys()
	r.raiseLevel()

	require.Empty(t, r.m.Barriers(successor.EmitterRef))
}

func TestGoldenSnapshotWithBarriersRestoresForEver(t *testing.T) {
	r := newHarness(t)
	r.raiseLevel()
	old, successor := r.replaceWithKeys()

	m := goldenSnapshot(t, "snapshot-barriers.bin", r.m)
	require.EqualValues(t, 1, m.SendsUpTo(old.EmitterRef))
	require.Equal(t, []Barrier{{Emitter: "new", After: 2, Awaited: "old", AwaitedRef: old.EmitterRef}}, m.Barriers(successor.EmitterRef))
}
