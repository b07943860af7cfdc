package deadletter

import (
	"testing"

	"penstock/internal/testkit/frozen"
)

func TestCallsBetweenNodesKeepTheirFields(t *testing.T) {
	frozen.JSON(t, "testdata/format/calls.txt",
		attemptsMethod.Messages(),
		recordsMethod.Messages(),
		replayMethod.Messages(),
	)
	frozen.JSON(t, "testdata/format/hand-over.txt", handOverMethod.Messages())
}
