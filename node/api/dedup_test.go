package api

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestDedupBoundIsChangedAndShown(t *testing.T) {
	s := newSurface(t)
	s.call("PUT", "/v1/cluster/dedup", `{"bound":"1B"}`).problem(400, "bad-request")
	s.call("PUT", "/v1/cluster/dedup", `{"bound":4194304}`).problem(400, "bad-request")

	s.Put(orders())
	var d apitype.Dedup
	s.call("PUT", "/v1/cluster/dedup?reason=busy", `{"bound":"4MiB"}`).ok(&d)
	require.EqualValues(t, 4<<20, d.Bound)

	var status apitype.Cluster
	s.call("GET", "/v1/cluster", "").ok(&status)
	require.Equal(t, d, status.Dedup)

	var ch struct{ Dedup struct{ Window string } }
	s.call("GET", "/v1/channels/orders", "").ok(&ch)
	require.Equal(t, "10m", ch.Dedup.Window)
}
