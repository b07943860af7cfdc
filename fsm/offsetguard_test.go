package fsm

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/spec"
)

// afterRestore returns a cluster of the first level whose channel c had this offset in the partition "p" when it was restored.
func afterRestore(t *testing.T, c spec.Channel, stored string) *harness {
	r := newHarness(t)
	r.putChannel(c)
	if stored != "" {
		r.ship("p", stored, 1)
	}
	r.apply(GuardOffsets(r.stamp)...)
	return r
}

// ship sends new events with an offset of the source "app", and returns the stored offset, or "" if there is none.
func (r *harness) ship(partition, offset string, events int) string {
	var ids []string
	for i := range events {
		ids = append(ids, fmt.Sprint(r.index, "/", i))
	}

	res := r.sendWith("c", r.appOffset(partition, offset), ids...)
	require.EqualValues(r.t, events, res.Accepted, "events are accepted whether or not the offset moves")
	return r.storedOffset(partition)
}

func (r *harness) appOffset(partition, offset string) *event.Offset {
	o, err := event.ParseSourceOffset(offset)
	require.NoError(r.t, err)
	return &event.Offset{Source: "app", Partition: partition, SourceOffset: o}
}

func (r *harness) storedOffset(partition string) string {
	if o, ok := r.m.Offset("c", "app", partition); ok {
		return o.String()
	}
	return ""
}

func TestAfterARestoreAnOffsetMovesOnlyWithARequestThatContinuesIt(t *testing.T) {
	const held, moved = false, true
	for name, c := range map[string]struct {
		split, stored, next string
		events              int
		moves               bool
	}{
		"the next event":                      {"", "700:7", "800:8", 1, moved},
		"the next batch":                      {"", "700:7", "990:10", 3, moved},
		"a batch that overlaps":               {"", "700:7", "990:10", 5, moved},
		"one event is missing":                {"", "700:7", "990:10", 2, held},
		"a new offset from its start":         {"", "", "200:2", 2, moved},
		"a new offset without its start":      {"", "", "300:3", 2, held},
		"a close at the stored offset":        {"", "700:7", "700:7:closed", 0, moved},
		"a close with the last event":         {"", "700:7", "800:8:closed", 1, moved},
		"a close after lost events":           {"", "700:7", "800:8:closed", 0, held},
		"a position that counts":              {"", "7:0", "9:0", 2, moved},
		"a position for each request":         {"", "7:0", "8:0", 5, moved},
		"a position after lost requests":      {"", "7:0", "10:0", 5, held},
		"a position that jumps":               {"", "7:0", "10:0", 2, held},
		"a record that starts over":           {"", "700:7", "900:2", 2, held},
		"a record that stays":                 {"", "700:1", "900:1", 1, held},
		"a split body that counts once":       {"data", "700:7", "800:8", 6, moved},
		"a split body that counts elements":   {"data", "700:7", "800:13", 6, moved},
		"a split body after some lost bodies": {"data", "700:7", "990:10", 6, held},
	} {
		channel := channelOf("c")
		channel.Split = c.split
		r := afterRestore(t, channel, c.stored)

		got := r.ship("p", c.next, c.events)
		if c.moves {
			require.Equal(t, c.next, got, name)
			require.Empty(t, r.m.HeldOffsets("c"), name)
		} else {
			require.Equal(t, c.stored, got, name)
			require.Len(t, r.m.HeldOffsets("c"), 1, name)
		}
	}
}

func TestAHeldOffsetGoesOnOnceItsProducerHasResumed(t *testing.T) {
	r := afterRestore(t, channelOf("c"), "700:7")
	require.Equal(t, "700:7", r.ship("p", "2000:20", 1))
	require.Equal(t, "700:7", r.ship("p", "700:7", 1), "a late retry")
	require.Equal(t, "700:7", r.ship("p", "2100:21", 1))

	require.NoError(t, r.m.Checkpoint())
	require.Equal(t, r.m.HeldOffsets("c"), r.reopen().HeldOffsets("c"))
	require.Equal(t, "2100:21", r.m.HeldOffsets("c")[0].Offered.String())

	// Duplicates count, because the producer can't know which of its events have survived.
	r.send("c", "survivor")
	r.sendWith("c", r.appOffset("p", "900:9"), "lost", "survivor")
	require.Equal(t, "900:9", r.storedOffset("p"))
	require.Empty(t, r.m.HeldOffsets("c"))
	require.Equal(t, "1500:15", r.ship("p", "1500:15", 1), "the producer may skip lines again")
}

func TestAHeldProducerOfArraysDoesNotContinueByChance(t *testing.T) {
	c := channelOf("c")
	c.Split = "data"
	r := afterRestore(t, c, "700:7")

	for body := 9; body < 15; body++ {
		require.Equal(t, "700:7", r.ship("p", fmt.Sprintf("%d00:%d", body, body), 4))
	}
}

func TestOnlyUnknownOffsetsLoseTheirGuardWithTime(t *testing.T) {
	r := afterRestore(t, channelOf("c"), "700:7")
	require.Empty(t, r.ship("held", "5000:0", 1))

	r.stamp += newOffsetsGuardedFor + second
	require.Equal(t, "5000:0", r.ship("new", "5000:0", 1))
	require.Empty(t, r.ship("held", "6000:0", 1))
	require.Equal(t, "700:7", r.ship("p", "2000:20", 1))
}

func TestOffsetsAreGuardedInAChannelThatTheBackupLacks(t *testing.T) {
	r := afterRestore(t, channelOf("other"), "")
	r.putChannel(channelOf("c"))
	require.Empty(t, r.ship("p", "2000:20", 1))
}

func TestAReleasedOffsetFollowsTheNextRequestUntilTheNextRestore(t *testing.T) {
	r := afterRestore(t, channelOf("c"), "700:0")
	release := func(partition string) command.Status {
		return r.applyStatus(command.OffsetRelease{Channel: "c", Source: "app", Partition: partition, WholeSource: partition == ""})
	}
	for _, partition := range []string{"p", "unknown", "other"} {
		r.ship(partition, "2000:0", 1)
	}

	require.Equal(t, command.VersionMismatch, release("typo"))
	require.Equal(t, command.OK, release("p"))
	require.Equal(t, command.OK, release("unknown"))
	require.Equal(t, "700:0", r.storedOffset("p"), "a producer that starts now must still resend")
	require.Equal(t, "2100:0", r.ship("p", "2100:0", 1))
	require.Equal(t, "2100:0", r.ship("unknown", "2100:0", 1))
	require.Empty(t, r.ship("other", "2100:0", 1))

	require.Equal(t, command.OK, release(""))
	require.Equal(t, "2200:0", r.ship("other", "2200:0", 1))
	require.Equal(t, "2200:0", r.ship("later", "2200:0", 1))
	require.Empty(t, r.m.HeldOffsets("c"))

	r.apply(GuardOffsets(r.stamp)...)
	require.Equal(t, "2100:0", r.ship("p", "3000:0", 1))
	require.Empty(t, r.ship("latest", "3000:0", 1))
}

// The producers of a cluster that an earlier release has restored may have gone on for months.
func TestAnUpgradeGuardsNoOffsetOfAnEarlierRestore(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c"))
	r.ship("p", "700:7", 1)
	r.m.Fork([16]byte{0xa})
	r.apply(command.Feature{Level: secondLevel})

	require.Equal(t, "2000:20", r.ship("p", "2000:20", 1))
}

func TestTheOffsetsOfASourceAreNotGuarded(t *testing.T) {
	c := channelOf("c")
	c.Sources = []spec.Source{{Name: "s", StartOffsets: map[string]string{"p": "3:0"}}}
	r := afterRestore(t, c, "")

	require.Len(t, r.m.Offsets("c"), 1)
	require.False(t, r.m.OffsetGuarded("c", "s", "p"))
}

func TestGoldenSnapshotWithGuardedOffsetsRestoresForEver(t *testing.T) {
	r := afterRestore(t, channelOf("c"), "700:7")
	r.ship("held", "2000:20", 1)
	r.ship("released", "2000:20", 1)
	r.apply(command.OffsetRelease{Channel: "c", Source: "app", Partition: "released"})

	m := goldenSnapshot(t, "snapshot-offset-guards.bin", r.m)
	require.Equal(t, r.m.HeldOffsets("c"), m.HeldOffsets("c"))
	for partition, guarded := range map[string]bool{"p": true, "held": true, "unknown": true, "released": false} {
		require.Equal(t, guarded, m.OffsetGuarded("c", "app", partition), partition)
	}
}
