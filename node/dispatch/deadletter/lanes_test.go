package deadletter

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/emit"
)

func TestAfterARestartAFailureHoldsBackOnlyItsOwnKeys(t *testing.T) {
	lanes := map[string][]string{
		"behind the batch": {"bob"},
		"batch":            {"ann", "bob"},
		"other key":        {"dan"},
		"no key":           {},
		"failed":           {"ann"},
	}
	statuses := statusForAll([]string{"behind the batch", "batch", "other key", "no key"}, emit.ReplayNotSent, "")
	statuses = append(statuses, emit.ReplayStatus{ID: "failed", State: emit.ReplayFailed})
	require.Equal(t, []string{"other key", "no key"}, leftOver(statuses, lanes))

	lanes["failed"] = nil
	require.Equal(t, []string{"no key"}, leftOver(statuses, lanes), "its keys are unknown")
}
