package api

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/node/access"
)

func TestAStandbyMarksItsResponsesAndNeverCallsItselfTheActiveNode(t *testing.T) {
	open, err := access.Open(access.Config{})
	require.NoError(t, err)
	s := NewStandby("b", open, false, prometheus.NewRegistry())

	ask := func(path string) (p apitype.Problem) {
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "http://127.0.0.1"+path, nil)
		r.RemoteAddr = "127.0.0.1:1"
		s.ServeHTTP(w, r)
		require.NoError(t, json.Unmarshal(w.Body.Bytes(), &p))
		return p
	}

	require.Empty(t, ask("/readyz").Standby, "it cannot take over before it has caught up")

	s.SetActiveNode("a", "a:7070", false)
	require.Equal(t, "b", ask("/readyz").Standby)
	require.Equal(t, "b", ask("/v1/status").Standby)
	require.Contains(t, ask("/readyz").Detail, "the active node is a at a:7070")

	s.SetActiveNode("b", "b:7070", true)
	require.Contains(t, ask("/readyz").Detail, "its own earlier process")
}
