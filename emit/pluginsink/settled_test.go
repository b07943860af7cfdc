package pluginsink

import (
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
)

func TestOnlyAJobSendsEventsBelowTheSettledMark(t *testing.T) {
	for _, c := range []struct {
		batch sink.Batch
		left  []uint64
	}{{sink.Batch{}, []uint64{3, 4}}, {sink.Batch{Replay: true}, []uint64{3, 4}}, {sink.Batch{Job: "job"}, nil}} {
		failures := map[uint64]sink.Failure{}
		c.batch.Deliveries = []sink.Delivery{{Seq: 3}, {Seq: 4}, {Seq: 5}}
		leaveOutSettled(&c.batch, 5, failures)
		require.Equal(t, c.left, slices.Sorted(maps.Keys(failures)))
	}
}
