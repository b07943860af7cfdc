package api

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestLargerBatchesAreSaidToLeaveTheBacklogAsItIs(t *testing.T) {
	s := newSurface(t)
	put := func(events int) string {
		spec := fmt.Sprintf(`{"semantics":"at-least-once","order":"total",`+
			`"emitters":[{"name":"out","kind":"webhook","batch":{"events":%d},"webhook":{"url":"https://example.com"}}]}`, events)

		var applied apitype.Applied
		require.NoError(t, json.Unmarshal([]byte(s.call("PUT", "/v1/channels/book", spec, jsonType).body), &applied))
		require.True(t, applied.Changed)
		return fmt.Sprint(applied.Warnings)
	}

	const warning = "applies only to new events"
	require.NotContains(t, put(1), warning)
	require.NotContains(t, put(10), warning, "nothing is pending")

	s.Send("book", "a", "b")
	require.Regexp(t, warning+".*2 pending events", put(100))
	require.NotContains(t, put(50), warning)
}
