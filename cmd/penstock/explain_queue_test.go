package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestExplainListsTheReceivesOfAQueueAndCallsNoLeaseAFailure(t *testing.T) {
	var out strings.Builder
	at := time.Date(2027, 1, 5, 14, 0, 0, 0, time.UTC)
	printAttempts(&out, apitype.Delivery{RecentAttempts: []apitype.Attempt{{At: at, Result: apitype.AttemptLease, Error: "by a"}}})

	require.Equal(t, "  receive:\t2027-01-05T14:00:00.000Z: by a\n", out.String())
}
