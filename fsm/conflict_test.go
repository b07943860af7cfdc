package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
)

func TestFromLevel2AConflictRejectsItsWholeRequest(t *testing.T) {
	r := newHarness(t)
	r.apply(command.Feature{Level: secondLevel})
	r.putChannel(channelOf("c", singlesEmitter("e")))
	first := r.send("c", "K1=a")

	res := r.send("c", "K2=a", "K1=b", "K2=b", "K1=a")
	require.Equal(t, command.Conflict, res.Status)
	require.Equal(t, []command.Dup{
		{Ordinal: 1, Of: event.Position{Index: first.Index}, Conflict: true},
		{Ordinal: 2, Of: event.Position{Index: res.Index}, Conflict: true},
	}, res.Dups)

	require.EqualValues(t, 1, r.send("c", "K2=c").Accepted, "the rejected request has used up no id")
}

func TestOnlyTheSameContentIsAResendOfACancelledEvent(t *testing.T) {
	r := newHarness(t)
	r.apply(command.Feature{Level: secondLevel})
	r.putChannel(channelOf("c", singlesEmitter("e")))
	e := r.assignOwner(r.emitter("c", 0))
	first := r.send("c", "K=a")
	require.NoError(t, r.m.Checkpoint())

	cancel := cancelOf(e, 1)
	cancel.DedupKey = event.DedupKeyOf(event.HashKey{1}, e.ChannelIndex, "/s", "K")
	r.apply(cancel)

	resent := r.send("c", "K=a")
	require.Equal(t, command.OK, resent.Status)
	require.Equal(t, []command.Dup{{Of: event.Position{Index: first.Index}, Conflict: true}}, resent.Dups)
	require.Equal(t, command.Conflict, r.send("c", "K=b").Status)
	require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()))
}

func TestGoldenSnapshotWithACancelledIDRestoresForEver(t *testing.T) {
	r := newHarness(t)
	r.raiseLevel()
	r.putChannel(channelOf("c", singlesEmitter("e")))
	e := r.assignOwner(r.emitter("c", 0))
	first := r.send("c", "K=a")

	cancel := cancelOf(e, 1)
	cancel.DedupKey = event.DedupKeyOf(event.HashKey{1}, e.ChannelIndex, "/s", "K")
	r.apply(cancel)

	restored := goldenSnapshot(t, "snapshot-cancelled-id.bin", r.m)
	remembered, _ := restored.mu.names["c"].dedup.find(&cancel.DedupKey)
	require.Equal(t, event.Position{Index: first.Index}, remembered.position)
	require.True(t, remembered.cancelled)
	require.False(t, remembered.invalid)
}
