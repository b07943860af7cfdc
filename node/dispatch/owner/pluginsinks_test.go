package owner

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/emit/factory"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

func TestAPauseStopsAnAttemptThatWaitsForItsPluginUnlessThatLosesEvents(t *testing.T) {
	for semantics, goesOn := range map[spec.Semantics]bool{spec.AtLeastOnce: false, spec.AtMostOnce: true} {
		b, c := testbed.New(t), orders(stdout("out"))
		c.Semantics = semantics
		b.Put(c)
		sinks, e := PluginSinks{Machine: b.Machine, Lease: depsOf(b).Lease}, owned(b)
		require.True(t, sinks.maySend(factory.Sender{EmitterRef: e.EmitterRef, Epoch: e.Epoch}))
		b.Commit(command.EmitterPause{EmitterRef: e.EmitterRef, Paused: true})
		require.Equal(t, goesOn, sinks.maySend(factory.Sender{EmitterRef: e.EmitterRef, Epoch: e.Epoch}), semantics)
	}
}

func TestAMoveStopsAnAttemptThatWaitsForItsPlugin(t *testing.T) {
	b := testbed.New(t)
	b.Put(orders(stdout("out")))
	sinks, e := PluginSinks{Machine: b.Machine, Lease: depsOf(b).Lease}, owned(b)
	b.Own(e, "n2")
	require.False(t, sinks.maySend(factory.Sender{EmitterRef: e.EmitterRef, Epoch: e.Epoch}))
}
