package api

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/node/dispatch/pending"
)

func TestANodeWithTooManyListsDoesNotBlameTheOwner(t *testing.T) {
	prob := delayedAPI{}.listProblem(pending.ErrTooManyLists)
	require.NotContains(t, prob.Title, "owner")
	require.Equal(t, http.StatusServiceUnavailable, prob.Status, "so that a client tries another node")
}
