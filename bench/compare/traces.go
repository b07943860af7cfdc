package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// tracedRows are loads with delivery to a webhook. Requests of one event make the most spans.
var tracedRows = []struct {
	row
	perWebhook int // events
}{{manyRequests, 1}, {jsonBatches, 100}}

// compareTraces compares tracing 1 % of the requests with tracing off.
// Off runs in two series, because their difference shows how large a difference can be by chance.
func compareTraces(ctx context.Context, o options) (string, error) {
	receiver, address, err := startReceiver(o.dir)
	if err != nil {
		return "", err
	}
	defer receiver.Kill()

	var exports atomic.Int64
	collector := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		exports.Add(1)
	}))
	defer collector.Close()

	off := []string{"OTEL_SDK_DISABLED=true"}
	sampled := &penstock{
		binary: o.binary,
		env: []string{
			"OTEL_EXPORTER_OTLP_ENDPOINT=" + collector.URL, "OTEL_TRACES_SAMPLER=parentbased_traceidratio", "OTEL_TRACES_SAMPLER_ARG=0.01",
			"OTEL_BSP_SCHEDULE_DELAY=500", // so that a row pays for its own spans
		},
	}
	setups := []*penstock{{binary: o.binary, env: off}, {binary: o.binary, env: off}, sampled}

	all := make([]series, len(setups))
	for range o.runs {
		before := exports.Load()
		if err := withClusters(o, setups, func() error { return addTracedRun(ctx, o, setups, address, all) }); err != nil {
			return "", err
		}
		if exports.Load() == before {
			return "", errors.New("the collector got no spans")
		}
	}

	text := fmt.Sprintf("Median and range of %d runs on new clusters, with %g s for each row. CPU is the time of three servers per 100 000 events.\n\n", o.runs, o.seconds)
	return text + tracesTable(all[0], all[1], all[2]), nil
}

// withClusters runs all setups during use.
func withClusters(o options, setups []*penstock, use func() error) error {
	if len(setups) == 0 {
		return use()
	}
	return withCluster(o, setups[0], func() error { return withClusters(o, setups[1:], use) })
}

// addTracedRun loads all clusters at the same time. A virtual machine's speed changes by far more than 2 % from one
// second to the next, so clusters that take turns cannot show such a cost.
func addTracedRun(ctx context.Context, o options, setups []*penstock, receiver string, all []series) (err error) {
	runs := make([][]figure, len(setups))
	together := func(name string, measure func(*penstock) (float64, error)) {
		var loads errgroup.Group
		for i, p := range setups {
			loads.Go(func() error {
				cpu, err := measure(p)
				runs[i] = append(runs[i], figure{name + ": server CPU s", cpu, true})
				return err
			})
		}
		err = errors.Join(err, loads.Wait())
	}

	together("warm-up", func(p *penstock) (float64, error) { return 0, warmUp(ctx, o, p, jsonBatches) })
	for _, r := range tracedRows {
		together(r.name, func(p *penstock) (float64, error) {
			m, err := measureOnce(ctx, o, p, r.row)
			return m.serverCPU, err
		})
		together(fmt.Sprint("the same with webhooks of ", r.perWebhook), func(p *penstock) (float64, error) {
			return p.cpuWithDelivery(ctx, r.row, o.duration(), r.perWebhook, receiver)
		})
	}

	for i := range all {
		all[i] = append(all[i], runs[i][1:])
	}
	return err
}

// cpuWithDelivery returns the servers' CPU seconds for 100 000 events, from their request to their delivery.
func (p *penstock) cpuWithDelivery(ctx context.Context, r row, d time.Duration, perWebhook int, receiver string) (float64, error) {
	emitters := fmt.Sprintf(`[{"name":"d","kind":"webhook","batch":{"events":%d},"webhook":{"url":"http://%s/"}}]`, perWebhook, receiver)
	var before usage
	s, err := p.withEmitters(ctx, "traced", emitters, func(channel string) (_ sent, err error) {
		if before, err = usageOf(p.nodes); err != nil {
			return sent{}, err
		}
		return p.ingest(ctx, r, d, channel)
	})
	if err != nil {
		return 0, err
	}

	after, err := usageOf(p.nodes)
	return (after.cpu - before.cpu) / float64(max(s.events, 1)) * 1e5, err
}

// tracesTable compares the sampled series with the mean of the two series of off, run by run.
func tracesTable(first, second, sampled series) string {
	var b strings.Builder
	b.WriteString("| | off | off again | 1 % | more CPU | the series of off differ by |\n|---|---:|---:|---:|---:|---:|\n")
	for i, f := range first[0] {
		var costs, gaps []float64
		for run := range first {
			a, b := first[run][i].value, second[run][i].value
			costs = append(costs, sampled[run][i].value/((a+b)/2)-1)
			gaps = append(gaps, 2*(a-b)/(a+b))
		}

		cost, noise := median(costs), math.Abs(median(gaps))
		fmt.Fprintf(&b, "| %s | %s | %s | %s | %+.1f %% | %.1f %% |\n", f.name, first.cell(i), second.cell(i), sampled.cell(i), 100*cost, 100*noise)
	}
	return b.String()
}
