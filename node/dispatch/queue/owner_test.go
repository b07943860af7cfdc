package queue

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

// bedCluster is a test bed that serves no long polls.
type bedCluster struct{ *testbed.Bed }

func (bedCluster) HandleWaits(string, func(context.Context, string, []byte) ([]byte, error)) {}

// A former owner that is cut off may get the receipt of an event that it has not applied.
func TestOnlyANodeThatIsCurrentSaysThatAReceiptHasNoEvent(t *testing.T) {
	bed := testbed.New(t)
	channel := bed.Put(spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone})
	service := New(Deps{Machine: bed.Machine, Cluster: bedCluster{bed}})
	deletion := request{
		Queue:       Queue{Ref: delivery.EmitterRef{ChannelIndex: channel.Index}},
		Settlements: []emit.Settlement{{Receipt: emit.Receipt{Seq: 1, Attempt: 1}, Acknowledge: true}},
	}

	res, err := service.settleHere(t.Context(), nil, deletion)
	require.NoError(t, err)
	require.Equal(t, []emit.Settled{emit.NotPending}, res.Settled)

	bed.ReadIndexError = errors.New("no leader")
	_, err = service.settleHere(t.Context(), nil, deletion)
	require.ErrorIs(t, err, bed.ReadIndexError)
}
