package telemetry

import (
	"io"
	"testing"

	metrics "github.com/hashicorp/go-metrics"
	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/require"
)

func TestLibraryMetricsReachOurCollectorsInSeconds(t *testing.T) {
	b, err := processBridge()
	require.NoError(t, err)

	value := func(c prometheus.Metric) *dto.Metric {
		var m dto.Metric
		require.NoError(t, c.Write(&m))
		return &m
	}

	commits, wins := b.seconds["raft.commitTime"], b.counts["raft.state.leader"]
	before, won := value(commits).GetHistogram().GetSampleSum(), value(wins).GetCounter().GetValue()

	metrics.AddSample([]string{"raft", "commitTime"}, 1500)
	metrics.IncrCounter([]string{"raft", "state", "leader"}, 1)

	// The bridge also has to cope with a metric that it doesn't know, and with a gauge.
	metrics.IncrCounterWithLabels([]string{"raft", "unknown"}, 1, []metrics.Label{{Name: "peer_id", Value: "x"}})
	metrics.SetGauge([]string{"memberlist", "health", "score"}, 3)

	// The sum is a float that other tests have added to, so allow for rounding.
	require.GreaterOrEqual(t, value(commits).GetHistogram().GetSampleSum(), before+1.5-1e-6)
	require.GreaterOrEqual(t, value(wins).GetCounter().GetValue()-won, 1.0)
}

// The real library sends the packet, because only that shows which global sink it reports to.
func TestMemberlistReportsToOurCollectors(t *testing.T) {
	b, err := processBridge()
	require.NoError(t, err)

	sentBytes := func() float64 {
		var m dto.Metric
		require.NoError(t, b.counts["memberlist.udp.sent"].Write(&m))
		return m.GetCounter().GetValue()
	}
	before := sentBytes()

	cfg := memberlist.DefaultLocalConfig()
	cfg.Transport = new(memberlist.MockNetwork).NewTransport(cfg.Name)
	cfg.LogOutput = io.Discard
	list, err := memberlist.Create(cfg)
	require.NoError(t, err)
	defer list.Shutdown()

	require.NoError(t, list.SendBestEffort(list.LocalNode(), []byte("hello")))
	require.Greater(t, sentBytes(), before)
}
