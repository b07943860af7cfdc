package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestExplainListsTheReceivesOfAQueueAndCallsNoLeaseAFailure(t *testing.T) {
	var out strings.Builder
	printFailures(&out, apitype.Delivery{LastClass: "lease", LastReason: "by a"})
	printFailures(&out, apitype.Delivery{LastClass: "lease", Failures: []apitype.Failure{{At: "1", Class: "lease", Error: "by b"}, {At: "2", Class: "lease", Error: "by c"}}})
	require.Equal(t, "  last receive:\tby a\n  receive:\t1 by b\n  receive:\t2 by c\n", out.String())
}
