package owner

import (
	"testing"

	"penstock/internal/testkit/frozen"
)

func TestCallsBetweenNodesKeepTheirFields(t *testing.T) {
	frozen.JSON(t, "testdata/format/calls.txt", surveyMethod.Messages())
}
