package deadletter

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/frozen"
	"penstock/node/internal/testbed"
)

func TestCallsBetweenNodesKeepTheirFields(t *testing.T) {
	frozen.JSON(t, "testdata/format/calls.txt",
		testbed.Messages(attemptsMethod),
		testbed.Messages(recordsMethod),
		testbed.Messages(replayMethod),
	)
	frozen.JSON(t, "testdata/format/hand-over.txt", testbed.Messages(handOverMethod))
}

func TestRecordsKeepTheirBinaryFormat(t *testing.T) {
	want := records{IDs: []string{"a", "b"}, Lines: []byte("first line\nsecond line\n"), More: true}
	fixture := frozen.Equal(t, "testdata/format/records", want.Encode())

	var got records
	require.NoError(t, got.Decode(fixture))
	require.Equal(t, want, got)
	require.Error(t, got.Decode(fixture[1:]))
}
