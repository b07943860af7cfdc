package console

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestAGroupsMessageDoesNotRepeatItsStatus(t *testing.T) {
	require.Equal(t, "Found", groupRow{Group: apitype.Group{Status: 302, Reason: "302 Found"}}.Message())
}
