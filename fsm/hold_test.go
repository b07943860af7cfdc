package fsm

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

var resumeCluster = command.Hold{Held: false}

func (r *harness) holdCluster() {
	r.apply(command.Feature{Level: HoldLevel}, command.Hold{Held: true})
}

// idle lets the cluster's time pass.
func (r *harness) idle(d time.Duration) {
	r.stamp += int64(d)
	r.apply(command.Tick{})
}

func TestAHeldClusterRejectsEventsAlsoForUnknownChannels(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("e")))
	r.holdCluster()

	require.Equal(t, command.Held, r.send("c", "a").Status)
	unknown, err := command.DecodeRequestResult(r.apply(requestOf(t, 999, 1, nil, "a"))[0])
	require.NoError(t, err)
	require.Equal(t, command.Held, unknown.Status)
	require.Zero(t, r.emitter("c", 0).Pending)

	r.apply(resumeCluster)
	require.EqualValues(t, 1, r.send("c", "a").Accepted, "a rejected event is no duplicate")
}

func TestAHoldStopsEveryEmitterAndSourceAndLeavesTheirOwnPausesAlone(t *testing.T) {
	r := newHarness(t)
	c := channelOf("c", singlesEmitter("paused"), singlesEmitter("resumed"), singlesEmitter("running"))
	r.putChannel(c)
	for i := range 2 {
		r.apply(command.EmitterPause{EmitterRef: r.emitter("c", i).EmitterRef, Paused: true})
	}
	r.holdCluster()

	c.Emitters = append(c.Emitters, singlesEmitter("added"))
	c.Sources = []spec.Source{{Name: "source"}}
	r.putChannel(c)
	r.apply(command.EmitterPause{EmitterRef: r.emitter("c", 1).EmitterRef, Paused: false})

	stopped := func(m *Machine) (names []string) {
		for _, o := range m.Ownerships() {
			if o.Paused {
				names = append(names, o.Name)
			}
		}
		return names
	}
	require.Equal(t, []string{"paused", "resumed", "running", "added", "source"}, stopped(r.reopen()))

	r.apply(resumeCluster)
	require.Equal(t, []string{"paused"}, stopped(r.reopen()))
}

func TestAHoldCleansUpAfterNoSource(t *testing.T) {
	r := newHarness(t)
	c := channelOf("c")
	declare := func(sources ...spec.Source) {
		c.Sources = sources
		r.putChannel(c)
	}
	declare(spec.Source{Name: "removed-before"})
	declare(spec.Source{Name: "removed-during"})
	require.Len(t, r.m.Sources(), 2)

	r.holdCluster()
	declare()
	r.apply(resumeCluster)
	require.Empty(t, r.m.Sources())
}

func TestAHoldDoesNotCountTowardsTheDedupWindow(t *testing.T) {
	r := newHarness(t)
	c := channelOf("c")
	c.Dedup.Window = spec.Duration(10 * time.Minute)
	r.putChannel(c)
	r.send("c", "a")

	r.holdCluster()
	r.idle(time.Hour)
	r.apply(resumeCluster)

	r.idle(9 * time.Minute)
	require.EqualValues(t, 1, r.send("c", "a").Duplicates)
	r.idle(2 * time.Minute)
	require.EqualValues(t, 1, r.send("c", "a").Accepted)
}

func TestAHoldDoesNotCountTowardsARetryBudget(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("e")))
	e := r.assignOwner(r.emitter("c", 0))
	r.send("c", "a")
	require.Equal(t, command.OK, r.report(e, command.Outcome{Kind: delivery.Failed, First: 1, Last: 1, Attempts: 1, At: r.stamp}))

	r.holdCluster()
	r.idle(time.Hour)
	r.apply(resumeCluster)

	retry, _ := r.m.Retry(e.EmitterRef, 1)
	require.InDelta(t, int64(time.Hour), retry.Paused, float64(time.Minute))
}

func TestGoldenSnapshotOfAHeldClusterRestoresForEver(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("e")))
	r.holdCluster()

	m := goldenSnapshot(t, "snapshot-held.bin", r.m)
	require.True(t, m.Held())
	require.Equal(t, r.m.HeldSince(), m.HeldSince())
}
