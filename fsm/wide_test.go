package fsm

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
)

// behindStuck returns an emitter with n single events, of which only the first is pending.
func behindStuck(t require.TestingT, n uint64) (*oneEmitterHarness, *emitter, []event.Position) {
	r := newOneEmitterHarness(t, batchesOf(1), noFilter)
	at := positions(r.accept(1).Index, 0, 1)

	// The other events are only counted, because sending so many would take too long.
	e := r.m.mu.emitter(r.info.EmitterRef)
	e.ch.seq = n
	r.m.mu.gatherSingles(e, n-1)
	require.Equal(t, command.OK, r.deliver(2, n))
	return r, e, at
}

// Each of these steps holds the state's lock, so it delays every acknowledgement.
func BenchmarkAFullWindowBehindAStuckEvent(b *testing.B) {
	for name, step := range map[string]func(*oneEmitterHarness, []event.Position){
		"next":   func(r *oneEmitterHarness, _ []event.Position) { r.m.Batches(r.info.EmitterRef, 2, 1) },
		"needed": func(r *oneEmitterHarness, _ []event.Position) { r.m.NeededBelow(r.index, 10) },
		"carry":  func(r *oneEmitterHarness, at []event.Position) { r.carry(r.carryCommand("c", 1, 1, notCarried, at)) },
		"free":   func(r *oneEmitterHarness, _ []event.Position) { r.deliver(1, 1) },
	} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				b.StopTimer()
				r, _, at := behindStuck(b, Window)
				b.StartTimer()
				step(r, at)
			}
		})
	}
}

func BenchmarkRemovingAnEmitterWithManyCarriedRuns(b *testing.B) {
	const runs = 100_000
	for b.Loop() {
		b.StopTimer()
		r := newOneEmitterHarness(b, batchesOf(1), noFilter)
		var at []event.Position
		for len(at) < runs {
			at = append(at, positions(r.accept(1000).Index, 0, 1000)...)
		}

		carry := r.carryCommand("c", 1, 1, notCarried, at)
		for i := range at {
			carry.First, carry.Spans[0].Position = uint64(i+1), at[i]
			r.m.mu.entry = entryState{index: r.index}
			r.m.mu.applyCarry(carry)
		}

		empty := channelOf("c")
		b.StartTimer()
		r.putWith(command.ChannelPut{Spec: empty.Canonical(), Discard: true})
	}
}

// Finished events are tracked in a bitmap, and searches skip its full blocks. They must still find a lone pending event
// near the edge of a block.
func TestJumpsOverWholeBlocksMissNoPendingEvent(t *testing.T) {
	const last = 6 * blockBits
	nearEdge := rapid.Custom(func(t *rapid.T) uint64 {
		return rapid.Uint64Range(1, 5).Draw(t, "block")*blockBits - 2 + rapid.Uint64Range(0, 70).Draw(t, "offset")
	})

	rapid.Check(t, func(t *rapid.T) {
		// Only the first event and one near the edge of a block are pending. As in behindStuck, the rest are only counted.
		pending := nearEdge.Draw(t, "pending")
		r, e, at := behindStuck(t, pending-1)
		r.m.mu.gatherSingles(e, last-e.cut)
		e.ch.seq = last
		r.deliver(pending+1, last)
		require.Equal(t, []seqRange{{1, 1}, {pending, pending}}, e.ch.neededRanges(1, last, 10))

		// Once the first event is carried or delivered, the emitter must jump to just before the other one.
		require.Equal(t, command.OK, r.carry(r.carryCommand("c", 1, 1, notCarried, at)))
		require.Equal(t, pending-1, e.pendingCarriedTo)

		r.reopen() // After this checkpoint, the next one saves only what changes below.
		r.deliver(1, 1)
		require.Equal(t, pending-1, e.low)
		require.EqualValues(t, 1, e.pending())
		require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()), "the state survives a restart")
	})
}

// carried.replace is an optimised slice splice, and must give the same result as a plain one.
func TestReplacingCarriedRunsKeepsTheirOrder(t *testing.T) {
	runs := rapid.SliceOf(rapid.Map(rapid.Uint64(), func(n uint64) *carriedRun { return &carriedRun{first: n} }))
	rapid.Check(t, func(t *rapid.T) {
		c := carried{runs: runs.Draw(t, "runs")}
		with := runs.Draw(t, "with")
		from := rapid.IntRange(0, len(c.runs)).Draw(t, "from")
		to := rapid.IntRange(from, len(c.runs)).Draw(t, "to")
		want := slices.Concat(c.runs[:from], with, c.runs[to:])

		c.replace(from, to, with)
		require.True(t, slices.Equal(want, c.runs))
	})
}

// deliveryRows returns a state with a routing row, a wait, a timed pause, a job and a drained emitter.
func deliveryRows(t *testing.T) *Machine {
	r := newOneEmitterHarness(t, batchesOf(1), noFilter)
	r.drain()
	r.accept(1)
	r.apply(command.Tick{})

	r.spec.Draining = false
	r.spec.Types = []string{"order.*"}
	r.setFilter("old")
	r.info = r.assignOwner(r.emitter("c", 0))
	ref := r.info.EmitterRef
	at := positions(r.accept(5).Index, 0, 5)
	r.setFilter("new")

	r.apply(command.Verdicts{
		Node: "n1",
		Items: []command.VerdictRange{
			{EmitterRef: ref, Epoch: r.info.Epoch, First: 2, Last: 5, Selected: []uint64{2, 3, 5}, Failed: []uint64{5}},
		},
	})
	r.report(r.info,
		command.Outcome{First: 2, Last: 2, Kind: delivery.Dead, Positions: at[:1]},
		command.Outcome{First: 3, Last: 3, Kind: delivery.Failed, Attempts: 1, At: r.stamp, Wait: command.Wait{RetryAfter: second, Head: at[1]}})

	job := command.JobStart{ID: [16]byte{1}, EmitterRef: ref, Target: ref.EmitterIndex}
	r.apply(command.AuditIntent{ID: job.ID, Actor: "ops"}, job, command.EmitterPause{EmitterRef: ref, Paused: true})
	return r.m
}

// Every release must read this snapshot of an emitter with a replaced filter, a filter error on event 5, a retry of
// event 3, a pause and a replay job. live is the same state, built from commands.
func TestGoldenSnapshotWithRoutingWaitsAndJobsRestoresForEver(t *testing.T) {
	live := deliveryRows(t)
	m := goldenSnapshot(t, "snapshot-routing.bin", live)

	e := m.mu.names["c"].emitters[0]
	want := live.mu.names["c"].emitters[0]
	require.Equal(t, want.routing, e.routing)
	require.Equal(t, "old", m.Undecided("n1")[0].Selection.Filter)
	require.Equal(t, []uint64{5}, e.routing.failed)
	require.Equal(t, want.retries, e.retries)
	require.EqualValues(t, second, e.retries[3].RetryAfter)
	require.NotZero(t, e.pausedAt)
	require.Equal(t, live.Jobs()[0], m.Jobs()[0])
	require.EqualValues(t, 1, ledgerOf(t, m, "c")[1].Filtered)
}

// Delivered events are tracked in a bitmap with blocks of blockBits. The estimate of undelivered bytes must leave them
// out even when they fill a whole block.
func TestTheEstimateOfNeededBytesLeavesOutWholeResolvedBlocks(t *testing.T) {
	r := newOneEmitterHarness(t, batchesOf(1), noFilter)
	r.accept(3 * blockBits)
	r.deliver(2, 3*blockBits-1)

	// Only the first and the last event are still needed.
	needed, total := r.m.NeededEstimate(r.index + 1)
	require.Equal(t, 2*(total/(3*blockBits)), needed)
}
