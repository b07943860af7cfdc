package api

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEventsForAnEmptyChannelNameAreRefusedAndNotRedirected(t *testing.T) {
	require.Equal(t, "no", newSurface(t).call("POST", "/v1/channels//events", "{}").problem(404, "not-found").Committed)
}
