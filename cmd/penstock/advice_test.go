package main

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestExplainNamesTheBatchThatItsCommandsActOn(t *testing.T) {
	for fields, isBatch := range map[string]bool{
		`"dead_letter_id":"d","stuck_events":100`:               true,
		`"waits_for":{"dead_letter_id":"d","stuck_events":100}`: true,
		`"dead_letter_id":"d","stuck_events":1`:                 false,
	} {
		var d apitype.Delivery
		require.NoError(t, json.Unmarshal([]byte(`{"state":"pending",`+fields+`}`), &d))

		var out strings.Builder
		printWaiting(&out, d)
		if isBatch {
			require.Contains(t, out.String(), "a batch of 100 events")
		} else {
			require.NotContains(t, out.String(), "batch")
		}
	}
}
