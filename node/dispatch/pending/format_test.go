package pending

import (
	"testing"

	"penstock/internal/testkit/frozen"
)

func TestCallsBetweenNodesKeepTheirFields(t *testing.T) {
	frozen.JSON(t, "testdata/format/calls.txt",
		cancelEventMethod.Messages(),
		cancelOneMethod.Messages(),
		cancelSelectedMethod.Messages(),
		purgeMethod.Messages(),
		inspectMethod.Messages(),
		listMethod.Messages(),
		retryMethod.Messages(),
		sendMethod.Messages(),
		testMethod.Messages(),
	)
}
