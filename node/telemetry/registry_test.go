package telemetry

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/emit/factory"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/internal/testkit/systems"
	"penstock/node/dispatch/owner"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
	"penstock/node/storage/retention"
)

// wide is a node with many channels, c0 and up, each with the emitter e.
type wide struct {
	*testbed.Bed
	t        *testing.T
	registry *Registry
	attempts *prometheus.CounterVec
	seconds  *prometheus.HistogramVec
}

func newWide(t *testing.T, channels int) *wide {
	labels := []string{"channel", "emitter"}
	w := &wide{
		Bed:      testbed.New(t),
		t:        t,
		registry: NewRegistry(),
		attempts: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "attempts_total"}, labels),
		seconds:  prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: "attempt_seconds", Buckets: prometheus.LinearBuckets(1, 1, 65)}, labels),
	}
	w.registry.MustRegister(w.attempts, w.seconds) // more series than a real emitter has
	w.registry.addState(w.Machine, w.Now, nil)
	for i := range channels {
		name := fmt.Sprint("c", i)
		w.Put(spec.Channel{
			Name:      name,
			Semantics: spec.AtLeastOnce,
			Order:     spec.OrderNone,
			Emitters: []spec.Emitter{
				{Name: "e", Kind: spec.KindWebhook, Webhook: &spec.Webhook{URL: "http://127.0.0.1:1/"}},
			},
		})
		w.attempts.WithLabelValues(name, "e")
		w.seconds.WithLabelValues(name, "e")
	}
	return w
}

func (w *wide) attempt(channel string) {
	w.attempts.WithLabelValues(channel, "e").Inc()
	w.seconds.WithLabelValues(channel, "e").Observe(1)
}

// scrape returns the value of each metric by its name and label values, and the number of series.
func (w *wide) scrape() (values map[string]float64, series int) {
	families, err := w.registry.Gather()
	require.NoError(w.t, err)
	values = map[string]float64{}
	for _, f := range families {
		for _, m := range f.Metric {
			key := f.GetName()
			for _, label := range m.Label {
				key += " " + label.GetValue()
			}
			values[key] = count(m) + m.GetGauge().GetValue()
			series++
			if f.GetType() == dto.MetricType_HISTOGRAM {
				series += len(m.Histogram.Bucket) + 2
			}
		}
	}
	return values, series
}

func TestManyEmittersStayWithinTheBoundOnSeries(t *testing.T) { checkBoundOnSeries(t, 500) }

func TestTenThousandEmittersStayWithinTheBoundOnSeries(t *testing.T) {
	systems.Only(t)
	checkBoundOnSeries(t, 10_000)
}

func checkBoundOnSeries(t *testing.T, channels int) {
	const bound = 20_000
	newest := fmt.Sprint("c", channels-1)
	w := newWide(t, channels)
	values, series := w.scrape()
	require.LessOrEqual(t, series, bound, "idle")
	require.EqualValues(t, channels-maxNamedMembers, values["penstock_metrics_merged emitters"])
	require.Zero(t, values["penstock_metrics_merged troubled"])

	w.Send(newest, "")
	w.Advance(lateAfter + time.Second)
	values, _ = w.scrape()
	require.EqualValues(t, 1, values["penstock_fsm_pending_deliveries "+newest+" e"], "the one that fails has its name")

	for i := range channels - 1 {
		w.Send(fmt.Sprint("c", i), "")
		w.attempt(fmt.Sprint("c", i))
	}
	w.Advance(lateAfter + time.Second)
	values, series = w.scrape()
	require.LessOrEqual(t, series, bound, "all fail")
	require.EqualValues(t, channels-maxNamedMembers, values["penstock_fsm_pending_deliveries (other) (other)"])
	require.EqualValues(t, channels-maxNamedMembers, values["penstock_metrics_merged troubled"])
	require.InDelta(t, 2*lateAfter.Seconds(), values["penstock_emit_oldest_pending_seconds (other) (other)"], 30, "the oldest")
	require.EqualValues(t, 1, values["penstock_fsm_ledger_balanced (other)"])
}

func TestASmallNodeMergesNoSeries(t *testing.T) {
	values, _ := newWide(t, maxNamedMembers).scrape()
	for name := range values {
		require.NotContains(t, name, other)
	}
	require.Contains(t, values, fmt.Sprintf("attempt_seconds c%d e", maxNamedMembers-1))
}

func TestAMergedCounterRisesOnlyByWhatHasHappened(t *testing.T) {
	w := newWide(t, maxNamedMembers+2)
	lastNamed, hidden, deleted := fmt.Sprint("c", maxNamedMembers-1), fmt.Sprint("c", maxNamedMembers), fmt.Sprint("c", maxNamedMembers+1)
	requireMerged := func(want int, why string) {
		t.Helper()
		values, _ := w.scrape()
		require.EqualValues(t, want, values["attempts_total (other) (other)"], why)
		require.EqualValues(t, want, values["attempt_seconds (other) (other)"], why)
	}
	for range 10 {
		w.attempt(lastNamed)
	}
	w.attempt(hidden)
	w.attempt(deleted)
	requireMerged(2, "those without a name")

	w.Send(hidden, "")
	w.attempt(hidden)
	w.Advance(lateAfter + time.Second)
	requireMerged(3, "one gets a name, whose first value is no increase, and another loses its name")

	w.attempt(hidden)
	w.attempt(lastNamed)
	requireMerged(4, "they have changed places")

	w.Commit(command.ChannelDelete{Name: deleted})
	w.attempts.DeleteLabelValues(deleted, "e")
	w.seconds.DeleteLabelValues(deleted, "e")
	requireMerged(4, "one is deleted")
}

func TestAScrapeOnlyReadsTheSeriesThatItMerges(t *testing.T) {
	w := newWide(t, maxNamedMembers+1)
	allocationsPerScrape := func() float64 {
		return testing.AllocsPerRun(3, func() {
			_, err := w.registry.Gather()
			require.NoError(t, err)
		})
	}
	before := allocationsPerScrape()

	const added = 2000
	for i := range added {
		w.attempts.WithLabelValues("c0", fmt.Sprint("unnamed", i)).Inc()
	}
	perSeries := (allocationsPerScrape() - before) / added

	// The Prometheus library needs two allocations to read a counter.
	require.Less(t, perSeries, 2.5)
	values, _ := w.scrape()
	require.EqualValues(t, added, values["attempts_total (other) (other)"])
}

func TestAReadingSkipsIdleChannelsAndMergesNone(t *testing.T) {
	w := newWide(t, 2*maxNamedMembers)
	collected := 0
	w.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "unread"}, func() float64 { collected++; return 0 }))
	full := spec.Channel{Name: "full", Semantics: spec.AtLeastOnce, Order: spec.OrderNone}
	full.Dedup.MaxKeys = 1000
	w.Put(full)
	for i := range 900 {
		w.Send("full", fmt.Sprint(i))
	}
	w.attempt("c299")

	family := w.registry.Reading()
	for name, channel := range map[string]string{"attempts_total": "c299", "penstock_fsm_dedup_full_ratio": "full"} {
		require.Len(t, family(name).GetMetric(), 1, name)
		require.Equal(t, channel, memberOf(family(name).Metric[0]).channel)
	}
	require.Nil(t, family("unknown"))
	require.Zero(t, collected)
}

// BenchmarkScrape gathers the metrics of a node that runs 2,000 idle emitters, two in each channel.
func BenchmarkScrape(b *testing.B) {
	const emitters = 2000

	bed := testbed.New(b)
	for i := range emitters / 2 {
		channel := spec.Channel{
			Name:      fmt.Sprint("c", i),
			Semantics: spec.AtLeastOnce,
			Order:     spec.OrderNone,
			Emitters: []spec.Emitter{
				{Name: "first", Kind: spec.KindStdout, Stdout: &spec.Stdout{}},
				{Name: "second", Kind: spec.KindStdout, Stdout: &spec.Stdout{}},
			},
		}
		bed.Put(channel)
		for _, e := range channel.Emitters {
			bed.Own(bed.Emitter(channel.Name, e.Name), "n1")
		}
	}

	registry := NewRegistry()
	registry.addState(bed.Machine, bed.Now, nil)
	registry.MustRegister(retention.NewForecast(bed.Machine, bed.Log.(retention.Log), 1000))
	runners := owner.New(owner.Deps{
		NodeID:  "n1",
		Machine: bed.Machine,
		Reader:  logread.New(bed.Log, bed.Machine, 1<<20),
		Cluster: bed,
		Lease:   testbed.Lease{},
		Sinks:   factory.Deps{NodeID: "n1", Stdout: io.Discard},
		Metrics: emit.NewMetrics(registry),
		Logger:  slog.New(slog.DiscardHandler),
	})

	ctx, cancel := context.WithCancel(b.Context())
	go runners.Run(ctx)
	b.Cleanup(func() {
		cancel()
		<-runners.AtRest()
	})
	require.Eventually(b, func() bool {
		return len(registry.Reading()("penstock_emit_in_flight").GetMetric()) == emitters
	}, 20*time.Second, 100*time.Millisecond, "all emitters run")

	// The first scrape sets up the merged series.
	_, err := registry.Gather()
	require.NoError(b, err)

	b.ReportAllocs()
	for b.Loop() {
		_, err := registry.Gather()
		require.NoError(b, err)
	}
}
