package api

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
)

func TestAChannelIsCurrentOnRequest(t *testing.T) {
	const path = "/v1/channels/orders"
	s := newSurface(t)
	s.Put(orders())

	s.lagBehind(func() { s.Put(ordersWith("billing")) })
	local := s.get(path).ok(nil)
	current := s.get(path + "?stale=0").ok(nil)
	require.NotContains(t, local.body, "billing")
	require.Contains(t, current.body, "billing")
	require.NotEqual(t, local.header.Get("ETag"), current.header.Get("ETag"))

	s.lagBehind(func() { s.Commit(command.ChannelDelete{Name: "orders"}) })
	s.get(path).ok(nil)
	s.get(path+"?stale=false").problem(404, "no-such-channel")
}

func TestAChannelNeedsAMajorityOnlyOnRequest(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	s.ReadIndexError = errors.New("no leader within 3s")

	s.get("/v1/channels/orders").ok(nil)
	s.get("/v1/channels/orders?stale=1").ok(nil)
	require.Contains(t, s.get("/v1/channels/orders?stale=0").problem(503, "no-leader").Hint, "--stale")
}
