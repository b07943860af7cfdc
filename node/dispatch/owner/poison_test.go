package owner

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/node/internal/testbed"
)

// sendInvalid commits an event that the channel accepts as poison, and returns the outcome that an owner would report for it.
func (b *parkingBed) sendInvalid(id string) command.Outcome {
	e := b.Emitter("orders", "out")
	header := event.RequestHeader{ChannelIndex: e.ChannelIndex, SpecVersion: e.ChannelVersion}
	body, err := event.EncodeRequest(nil, header, event.HashKey{1}, []event.Event{testbed.Event(id)}, []bool{true}, nil)
	require.NoError(b.t, err)

	index, _ := b.Commit(command.Request{Body: body})
	return command.Outcome{First: e.NextSeq, Last: e.NextSeq, Kind: delivery.Poison, Positions: []event.Position{{Index: index}}}
}

func TestPoisonIsKnownFromItsReadUntilItsDiscardUnlessItPredatesLevel2(t *testing.T) {
	b := newParkingBed(t, cutting(1))
	old := b.sendInvalid("old")
	b.raiseLevel()
	recent := b.sendInvalid("recent")

	e := b.Emitter("orders", "out")
	run := b.newRun()
	run.poison = &poisonWatch{machine: b.Machine, ref: e.EmitterRef}
	requireFirst := func(w *poisonWatch, want uint64, why string) {
		t.Helper()
		seq, ok := w.first()
		require.Equal(t, want, seq, why)
		require.Equal(t, want != 0, ok, why)
	}

	for after := range uint64(2) {
		_, err := run.Next(t.Context(), after)
		require.NoError(t, err)
	}
	requireFirst(run.poison, recent.First, "before its commit")

	require.Equal(t, command.OK, b.Report(e, old, recent))
	requireFirst(run.poison, recent.First, "after its commit")
	requireFirst(&poisonWatch{machine: b.Machine, ref: e.EmitterRef}, recent.First, "in the next Run")

	intent := [16]byte{1}
	b.Commit(command.AuditIntent{ID: intent, Actor: "ops"}, command.Discard{EmitterRef: e.EmitterRef, Intent: intent, Seqs: []uint64{recent.First}})
	requireFirst(run.poison, 0, "after its discard")
}
