package historycopy

import (
	"testing"

	"penstock/internal/testkit/frozen"
	"penstock/node/internal/testbed"
)

func TestCallsBetweenNodesKeepTheirFields(t *testing.T) {
	frozen.JSON(t, "testdata/format/calls.txt", testbed.Messages(offerMethod), testbed.Messages(extentMethod))
}
