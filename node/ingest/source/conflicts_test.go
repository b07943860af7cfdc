package source

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"penstock/node/ingest/conflict"
	"penstock/plugin/pluginv1"
)

// versions returns a batch with one record for each text. All have the same id.
func versions(texts ...string) *pluginv1.SourceBatch {
	var events []*pluginv1.Event
	for _, text := range texts {
		events = append(events, &pluginv1.Event{
			Id:       "private-id",
			Source:   "/s",
			Type:     "t",
			Data:     []byte(text),
			DataKind: pluginv1.DataKind_DATA_KIND_TEXT,
		})
	}
	return batchOf(events...)
}

// conflictsMetric returns the metric's series, by CHANNEL/SOURCE.
func (r *rig) conflictsMetric() map[string]float64 {
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(r.service)
	families, err := registry.Gather()
	require.NoError(r.t, err)

	series := map[string]float64{}
	for _, family := range families {
		if family.GetName() != "penstock_source_conflicts_total" {
			continue
		}
		for _, m := range family.Metric {
			series[m.Label[0].GetValue()+"/"+m.Label[1].GetValue()] = m.Counter.GetValue()
		}
	}
	return series
}

func TestConflictsHaveAMetricOfTheirOwnAndStayDuplicatesInTheLedger(t *testing.T) {
	withRig(t, func(r *rig) {
		r.put("in", "other")
		r.play(versions("a"), versions("a", "b", "c"))
		r.run(time.Second)
		require.Equal(r.t, map[string]float64{"c/in": 2, "c/other": 0}, r.conflictsMetric())

		r.play(versions("d"))
		status := r.run(time.Second)[0]
		require.EqualValues(r.t, 3, r.conflictsMetric()["c/in"], "the count outlasts a restart of the source")
		require.EqualValues(r.t, 1, status.Accepted)
		require.EqualValues(r.t, 4, status.Duplicates)
	})
}

func TestConflictsOfARemovedSourceLeaveTheMetric(t *testing.T) {
	withRig(t, func(r *rig) {
		r.play(versions("a", "b"))
		r.run(time.Second)

		r.put("other")
		r.run(time.Second) // the cleanup
		require.Equal(r.t, map[string]float64{"c/other": 0}, r.conflictsMetric())
	})
}

func TestConflictsAreLoggedOnceInAnInterval(t *testing.T) {
	withRig(t, func(r *rig) {
		var log bytes.Buffer
		r.service.deps.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		lines := func() int { return strings.Count(log.String(), "\n") }

		r.play(versions("a"), versions("a"))
		r.run(time.Second)
		require.Zero(r.t, lines(), "a plain duplicate is no conflict")

		r.play(versions("b", "c"), versions("d"))
		r.run(time.Second)
		r.play(versions("e"))
		r.run(conflict.LogInterval)
		require.Equal(r.t, 1, lines())
		require.Regexp(r.t, `channel=c source=in .* total=2 stored_event=\d+\.0`, log.String())

		r.play(versions("f"))
		r.run(time.Second)
		require.Equal(r.t, 2, lines())
		require.Contains(r.t, log.String(), "total=5")
		require.NotContains(r.t, log.String(), "private-id")
	})
}
