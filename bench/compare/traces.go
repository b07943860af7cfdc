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
)

// tracedRows are loads with delivery to a webhook. Requests of one event make the most spans.
var tracedRows = []struct {
	row
	perWebhook int // events
}{{manyRequests, 1}, {jsonBatches, 100}}

// allowedCost is the part of the CPU that tracing 1 % of the requests may add.
const allowedCost = 0.02

// compareTraces compares tracing 1 % of the requests with tracing off. With -old, it also compares off with that build.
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
	sampled := &penstock{binary: o.binary, env: []string{
		"OTEL_EXPORTER_OTLP_ENDPOINT=" + collector.URL, "OTEL_TRACES_SAMPLER=parentbased_traceidratio", "OTEL_TRACES_SAMPLER_ARG=0.01",
		"OTEL_BSP_SCHEDULE_DELAY=500", // so that a row pays for its own spans
	}}
	setups := []*penstock{{binary: o.binary, env: off}, {binary: o.binary, env: off}, sampled}
	if o.old != "" {
		setups = append(setups, &penstock{binary: o.old, env: off})
	}
	all, err := inTurn(ctx, o, setups, func(p *penstock) ([]figure, error) {
		before := exports.Load()
		figures, err := tracedFigures(ctx, o, p, address)
		if err == nil && p == sampled && exports.Load() == before {
			err = errors.New("the collector got no spans")
		}
		return figures, err
	})
	if err != nil {
		return "", err
	}
	text := seriesCaption(o) + tracesTable(all[0], all[1], "1 %", all[2], func(off, on float64) float64 { return on / off }, allowedCost)
	if o.old != "" {
		text += "\n" + tracesTable(all[0], all[1], "old build", all[3], func(off, old float64) float64 { return off / old }, 0)
	}
	return text, nil
}

func tracedFigures(ctx context.Context, o options, p *penstock, receiver string) (out []figure, err error) {
	if _, err := p.load(ctx, randomBatches, steadyAfter); err != nil {
		return nil, fmt.Errorf("warm up: %w", err)
	}
	for _, r := range tracedRows {
		m, err := measureRow(ctx, o, p, r.row)
		if err != nil {
			return nil, err
		}
		cpu, err := undisturbed(o.host, func() (float64, error) { return p.cpuWithDelivery(ctx, r.row, o.duration(), r.perWebhook, receiver) })
		if err != nil {
			return nil, err
		}
		out = append(out, figure{r.name + ": server CPU s", m.serverCPU, true},
			figure{fmt.Sprintf("the same with webhooks of %d: server CPU s", r.perWebhook), cpu, true})
	}
	return out, nil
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

// tracesTable compares another series with the mean of the two medians of off. The cost holds if it is within allowed, or
// within the difference of those two.
func tracesTable(first, second series, name string, other series, ratioOf func(off, other float64) float64, allowed float64) string {
	var b strings.Builder
	fmt.Fprintf(&b, "| | off | off again | %s | more CPU | the series of off differ by | |\n|---|---:|---:|---:|---:|---:|---|\n", name)
	for i, f := range first[0] {
		off := (first.median(i) + second.median(i)) / 2
		cost, noise := ratioOf(off, other.median(i))-1, math.Abs(first.median(i)-second.median(i))/off
		verdict := "holds"
		if cost > max(noise, allowed) {
			verdict = "**worse**"
		}
		fmt.Fprintf(&b, "| %s | %s | %s | %s | %+.1f %% | %.1f %% | %s |\n", f.name, first.cell(i), second.cell(i), other.cell(i), 100*cost, 100*noise, verdict)
	}
	return b.String()
}
