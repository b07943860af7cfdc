package api

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAScrapeHoldsNoCPUSlotWhileItWaitsForTheReportsOfTheNodes(t *testing.T) {
	s := newSurface(t)
	var busy []int
	s.duringReport = func() { busy = append(busy, s.deps.Cores.Busy()) }
	r := s.call("GET", "/metrics", "")
	require.Equal(t, http.StatusOK, r.code)
	require.Contains(t, r.body, `penstock_findings{severity="critical"}`)
	require.Equal(t, []int{0}, busy)
}
