package historycopy

import (
	"testing"

	"penstock/internal/testkit/frozen"
)

func TestCallsBetweenNodesKeepTheirFields(t *testing.T) {
	frozen.JSON(t, "testdata/format/calls.txt", offerMethod.Messages(), extentMethod.Messages())
}
