package owner

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/emit/target"
	"penstock/fsm"
)

func TestASentMarkCoversAllBatchesOnceAnotherNodeMayHaveSent(t *testing.T) {
	var e fsm.EmitterInfo
	e.EmitterIndex, e.Epoch, e.CutSeq = 7, 1, 100

	var marks sentMarks
	marks.start(nil)
	marks.track(&e, new(target.Target))()
	require.Zero(t, marks.upTo(&e), "its only run has sent nothing")

	e.Epoch = 2
	require.Zero(t, marks.upTo(&e), "no other owner fits between two consecutive epochs")

	e.Epoch = 3
	require.EqualValues(t, 100, marks.upTo(&e), "it may have moved away and back")

	marks.track(&e, new(target.Target))()
	e.CutSeq = 200
	require.EqualValues(t, 100, marks.upTo(&e), "batches that were closed after its return")
}
