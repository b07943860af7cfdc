package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"penstock/client"
	"penstock/internal/testkit/wait"
)

const (
	filterEmitters = 60
	filterSenders  = 4
	filterBatch    = 2 * filterEmitters // events per request

	largeBatches = `{"events":6000,"linger":"100ms"}`
)

// filterRow is one way to select events. Event n belongs to tenant n % emitters, by its type and by its data.
type filterRow struct {
	name      string
	selection string // JSON members with the tenant as %d; empty for a channel without emitters
	delivers  bool   // otherwise no event matches, which shows the cost of the filters alone
	requests  int    // of each sender, per second of -seconds
	emitters  int    // one for each tenant; it must divide filterBatch
	batch     string // of each emitter, as JSON
}

var filterRows = []filterRow{
	{"no emitters", "", false, 80, filterEmitters, largeBatches},
	{"`types`, no event matches", `"types":["other%d.*"]`, false, 80, filterEmitters, largeBatches},
	{"`types`, each event matches one", `"types":["tenant%d.*"]`, true, 60, filterEmitters, largeBatches},
	{"`filter` on data, no event matches", `"filter":"data.tenant == 100 + %d"`, false, 25, filterEmitters, largeBatches},
	{"`filter` on data, each event matches one", `"filter":"data.tenant == %d"`, true, 25, filterEmitters, largeBatches},
}

// filterRun is events per second, and the servers' CPU microseconds per event.
type filterRun struct{ rate, cpu float64 }

// compareFilters measures the ingest that many filtering emitters keep up with.
func compareFilters(ctx context.Context, o options) (string, error) {
	receiver, address, err := startReceiver(o.dir)
	if err != nil {
		return "", err
	}
	defer receiver.Kill()

	rates, cpu := make([][]float64, len(filterRows)), make([][]float64, len(filterRows))
	p := &penstock{binary: o.binary}
	err = withCluster(o, p, func() error {
		for range o.rounds {
			for i, r := range filterRows {
				run, err := undisturbed(o.host, func() (filterRun, error) { return r.measure(ctx, o, p, address) })
				if err != nil {
					return fmt.Errorf("%s: %w", r.name, err)
				}
				rates[i] = append(rates[i], run.rate)
				cpu[i] = append(cpu[i], run.cpu)
			}
		}
		return nil
	})
	if err != nil {
		return "", err
	}

	var b strings.Builder
	fmt.Fprintf(&b, "Median of %d runs. %s\n\n", o.rounds, o.host)
	b.WriteString("| selection | events/s | CPU µs per event | added µs per event and emitter |\n|---|---:|---:|---:|\n")
	for i, r := range filterRows {
		added := (median(cpu[i]) - median(cpu[0])) / filterEmitters
		fmt.Fprintf(&b, "| %s | %.0f | %.1f | %.2f |\n", r.name, median(rates[i]), median(cpu[i]), added)
	}
	return b.String(), nil
}

func (r filterRow) spec(receiver string) string {
	var emitters []string
	for i := 0; i < r.emitters && r.selection != ""; i++ {
		emitters = append(emitters, fmt.Sprintf(
			`{"name":"e%d","kind":"webhook",%s,"batch":%s,"webhook":{"url":"http://%s/"}}`,
			i, fmt.Sprintf(r.selection, i), r.batch, receiver))
	}
	return `{"semantics":"at-least-once","order":"none","retention":{"keep":"0s"},"emitters":[` + strings.Join(emitters, ",") + `]}`
}

// measure times a run from the first request until the last event is resolved at every emitter.
func (r filterRow) measure(ctx context.Context, o options, p *penstock, receiver string) (filterRun, error) {
	c, err := p.client()
	if err != nil {
		return filterRun{}, err
	}
	defer c.Close()

	if err := putChannel(ctx, c, "filters", r.spec(receiver)); err != nil {
		return filterRun{}, err
	}
	defer func() {
		_, _ = c.DeleteChannel(context.WithoutCancel(ctx), "filters", client.DeleteOptions{Discard: true})
	}()

	settled := func() error { return r.settled(ctx, c) }
	if err := wait.Poll(time.Minute, "owners", settled); err != nil {
		return filterRun{}, err
	}

	before, err := usageOf(p.nodes)
	if err != nil {
		return filterRun{}, err
	}
	requests := max(1, int(o.seconds*float64(r.requests)))
	begin := time.Now()
	if err := errors.Join(sendTenants(ctx, c, requests, r.emitters), wait.Poll(time.Minute, "all events resolved", settled)); err != nil {
		return filterRun{}, err
	}

	seconds := time.Since(begin).Seconds()
	events := float64(requests * filterSenders * filterBatch)
	after, err := usageOf(p.nodes)
	return filterRun{events / seconds, (after.cpu - before.cpu) / events * 1e6}, err
}

// settled returns nil once every emitter has an owner, has delivered its own events, and has filtered all others.
func (r filterRow) settled(ctx context.Context, c *client.Client) error {
	l, err := c.Ledger(ctx, "filters")
	var own uint64
	if r.delivers {
		own = l.Accepted / uint64(r.emitters)
	}

	for _, e := range l.Emitters {
		if e.Owner == "" || e.Delivered != own || e.Filtered != l.Accepted-own {
			return fmt.Errorf("%w: %+v", errPending, e)
		}
	}
	return err
}

func sendTenants(ctx context.Context, c *client.Client, requests, tenants int) error {
	var senders sync.WaitGroup
	errs := make([]error, filterSenders)
	for s := range filterSenders {
		senders.Go(func() {
			payload := jsonBatches.payloads()
			var body []byte
			for n := 0; n < requests && errs[s] == nil; n++ {
				body = append(body[:0], '[')
				for i := range filterBatch {
					body = fmt.Appendf(body, `{"specversion":"1.0","id":"%d-%d-%d","source":"/bench","type":"tenant%d.order",`+
						`"data":{"tenant":%[4]d,"order":%s}},`, s, n, i, i%tenants, payload())
				}
				body[len(body)-1] = ']'
				_, errs[s] = c.Send(ctx, "filters", body, "application/cloudevents-batch+json", client.SendOptions{})
			}
		})
	}

	senders.Wait()
	return errors.Join(errs...)
}
