package diagnose

import (
	"testing"

	"penstock/internal/testkit/frozen"
)

func TestCallsBetweenNodesKeepTheirFields(t *testing.T) {
	frozen.JSON(t, "testdata/format/calls.txt",
		attemptsMethod.Messages(),
		hashesMethod.Messages(),
		historyMethod.Messages(),
		reportMethod.Messages(),
		secretsMethod.Messages(),
	)
}
