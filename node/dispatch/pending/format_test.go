package pending

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/frozen"
	"penstock/node/internal/testbed"
)

func TestCallsBetweenNodesKeepTheirFields(t *testing.T) {
	frozen.JSON(t, "testdata/format/calls.txt",
		testbed.Messages(cancelEventMethod),
		testbed.Messages(cancelOneMethod),
		testbed.Messages(cancelSelectedMethod),
		testbed.Messages(purgeMethod),
		testbed.Messages(inspectMethod),
		testbed.Messages(listMethod),
		testbed.Messages(retryMethod),
		testbed.Messages(sendMethod),
		testbed.Messages(testMethod),
	)
}

func TestDelayedBatchesKeepTheirBinaryFormat(t *testing.T) {
	want := delayedBatches{{Due: 1_800_000_000_000_000_001, First: 2, Last: 3}, {Due: -4, First: 1 << 40, Last: 1 << 41}}
	fixture := frozen.Equal(t, "testdata/format/delayed-batches", want.Encode())

	var got delayedBatches
	require.NoError(t, got.Decode(fixture))
	require.Equal(t, want, got)
	require.Error(t, got.Decode(fixture[1:]))
}
