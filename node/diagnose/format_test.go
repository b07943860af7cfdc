package diagnose

import (
	"testing"

	"penstock/internal/testkit/frozen"
	"penstock/node/internal/testbed"
)

func TestCallsBetweenNodesKeepTheirFields(t *testing.T) {
	frozen.JSON(t, "testdata/format/calls.txt",
		testbed.Messages(attemptsMethod),
		testbed.Messages(hashesMethod),
		testbed.Messages(historyMethod),
		testbed.Messages(reportMethod),
		testbed.Messages(secretsMethod),
	)
}
