package api

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEventsForAnEmptyChannelNameAreRejectedAndNotRedirected(t *testing.T) {
	require.Equal(t, "no", newSurface(t).call("POST", "/v1/channels//events", "{}").problem(404, "no-such-route").Committed)
}
