package routing

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/expr"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

const laterExpression = "data.fromALaterRelease()"

func TestAFilterOfALaterReleaseLeavesOnlyItsOwnEventsUndecided(t *testing.T) {
	r, b := routerWith(t, laterExpression, "true")
	b.Send("c", "a", "b")

	runRound(t, r)

	require.Zero(t, b.Emitter("c", "e0").DecidedSeq)
	require.EqualValues(t, 2, b.Emitter("c", "e1").DecidedSeq)
	require.Empty(t, r.due(), "trying again cannot help")
}

func TestATransformOfALaterReleaseLeavesEventsUndecidedUntilItIsReplaced(t *testing.T) {
	r, b := routerWith(t, "", "true")
	setTransform := func(transform string) {
		c, _ := b.Machine.Channel("c")
		changed := c.Spec
		changed.Emitters = []spec.Emitter{
			{Name: "e0", Kind: spec.KindStdout, Transform: transform, Batch: spec.Batch{Events: 2}},
			c.Spec.Emitters[1],
		}
		b.Put(changed)
	}
	setTransform(laterExpression)
	b.Send("c", "a", "b")

	runRound(t, r)
	require.Zero(t, b.Emitter("c", "e0").DecidedSeq)

	setTransform("data")
	runRound(t, r)
	require.EqualValues(t, 2, b.Emitter("c", "e0").DecidedSeq)
}

func TestAGateDecidesNoReplayWithAFilterOfALaterRelease(t *testing.T) {
	g, _ := gateOf(t, spec.Selection{})

	var job fsm.Job
	job.Filter = laterExpression
	_, err := g.Event(t.Context(), &job, testbed.Event("a"), event.Position{})

	require.ErrorIs(t, err, expr.ErrUnsupported)
}
