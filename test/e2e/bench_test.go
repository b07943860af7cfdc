package e2e

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
	"penstock/internal/tool/load"
)

// bench runs a bench verb for about a second and reads its JSON.
func bench(g *group, out any, args ...string) {
	g.t.Helper()
	stdout, _ := g.run(0, "", append([]string{"--output", "json", "bench"}, args...)...)
	require.NoError(g.t, json.Unmarshal([]byte(stdout), out), "%s", stdout)
}

// In both loops and with each payload, the load generator and the ledger count the same accepted events. The test does
// not judge speed.
func TestBenchIngestAgreesWithTheLedger(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{})
	c, total, serverCPU := g.client(), int64(0), 0.0

	for _, args := range [][]string{
		{"--events", "300", "--connections", "4", "--in-flight", "3"},
		{"--events", "2000", "--batch", "100", "--connections", "4", "--to", "leader"},
		{"--events", "500", "--batch", "50", "--payload", "random", "--connections", "4", "--to", "all"},
		{"--events", "1000000", "--duration", "1s", "--rate", "500", "--batch", "5", "--connections", "8"},
	} {
		var r load.Result
		bench(g, &r, append([]string{"ingest", "counted"}, args...)...)

		require.Equal(t, r.Events, r.Accepted, "%+v", r)
		require.Zero(t, r.Duplicates+r.Rejected+r.Unknown+r.NotSent)
		require.Equal(t, r.Requests, r.Succeeded)
		require.Equal(t, r.Events, r.Requests*int64(r.Batch))
		require.LessOrEqual(t, r.Latency.P50, r.Latency.P99)
		require.LessOrEqual(t, r.Latency.P99, r.Latency.Max)
		require.NotNil(t, r.ServerCPU)
		serverCPU += *r.ServerCPU
		require.Equal(t, r.Rate > 0, r.Corrected)
		if r.Rate > 0 {
			require.LessOrEqual(t, r.Events, int64(r.Rate*r.Seconds)+int64(r.Batch), "the generator does not exceed its scheduled rate")
		}

		total += r.Accepted
		wait.For(t, "the ledger of the node asked", func() error { return atLeastAccepted(c, "counted", uint64(total)) })
		l, err := c.Ledger(t.Context(), "counted")
		require.NoError(t, err)
		require.Equal(t, uint64(total), l.Accepted)
	}

	require.Positive(t, serverCPU) // a single run may be shorter than a tick of the kernel
}

// Each kind of emitter delivers all ingested events, and the benchmark leaves no channel behind.
func TestBenchEmitDeliversAllItCounts(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{})

	for _, args := range [][]string{{"--kind", "webhook", "--batch", "1"}, {"--kind", "webhook", "--batch", "100"}, {"--kind", "file", "--batch", "100"}} {
		var r struct {
			Events, Delivered, Requests int64
			Rate                        float64 `json:"events_per_second"`
		}
		bench(g, &r, append([]string{"emit", "--events", "300"}, args...)...)

		require.EqualValues(t, 300, r.Events)
		require.EqualValues(t, 300, r.Delivered)
		require.Positive(t, r.Rate)
		switch args[1] + args[3] {
		case "webhook1":
			require.GreaterOrEqual(t, r.Requests, int64(300))
		case "webhook100":
			require.GreaterOrEqual(t, r.Requests, int64(3))
		}
	}

	channels, err := g.client().Channels(t.Context())
	require.NoError(t, err)
	require.Empty(t, channels)
}
