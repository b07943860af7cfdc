package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"penstock/client"
	"penstock/internal/testkit/wait"
)

// threeFields is the measured transform, as a member of an emitter in JSON.
const threeFields = `"transform":"{\"id\": event.id, \"tenant\": data.tenant, \"text\": \"Order of \" + string(data.tenant)}",`

// transformRow is one emitter on one build.
type transformRow struct {
	name      string
	old       bool // it runs on the binary of -old
	transform string
}

// compareTransforms measures the CPU of a delivery with and without a transform, from ingest to the webhook's response.
func compareTransforms(ctx context.Context, o options) (string, error) {
	receiver, address, err := startReceiver(o.dir)
	if err != nil {
		return "", err
	}
	defer receiver.Kill()

	rows := []transformRow{{name: "no transform"}, {name: "a transform of three fields", transform: threeFields}}
	if o.old != "" {
		rows = append(rows, transformRow{name: "no transform, the build before", old: true})
	}

	batches := []int{1, 100}
	cpu := map[transformRow]map[int][]float64{}
	for range o.rounds {
		for _, r := range rows {
			p := &penstock{binary: o.binary}
			if r.old {
				p.binary = o.old
			}
			if cpu[r] == nil {
				cpu[r] = map[int][]float64{}
			}

			err := withCluster(o, p, func() error {
				for _, batch := range batches {
					perEvent, err := undisturbed(o.host, func() (float64, error) { return r.measure(ctx, o, p, address, batch) })
					if err != nil {
						return err
					}
					cpu[r][batch] = append(cpu[r][batch], perEvent)
				}
				return nil
			})
			if err != nil {
				return "", fmt.Errorf("%s: %w", r.name, err)
			}
		}
	}

	var b strings.Builder
	fmt.Fprintf(&b, "Median of %d runs in turn, each on a new cluster. %s\n\n", o.rounds, o.host)
	b.WriteString("| CPU µs per event | 1 event in a request | added | 100 events in a request | added |\n|---|---:|---:|---:|---:|\n")
	for _, r := range rows {
		fmt.Fprintf(&b, "| %s |", r.name)
		for _, batch := range batches {
			fmt.Fprintf(&b, " %.1f | %.1f |", median(cpu[r][batch]), median(cpu[r][batch])-median(cpu[rows[0]][batch]))
		}
		b.WriteByte('\n')
	}
	return b.String(), nil
}

// measure returns the servers' CPU microseconds per event.
func (r transformRow) measure(ctx context.Context, o options, p *penstock, receiver string, batch int) (float64, error) {
	c, err := p.client()
	if err != nil {
		return 0, err
	}
	defer c.Close()

	declared := fmt.Sprintf(`{"semantics":"at-least-once","order":"none","retention":{"keep":"0s"},"emitters":[`+
		`{"name":"e","kind":"webhook",%s"batch":{"events":%d},"webhook":{"url":"http://%s/"}}]}`, r.transform, batch, receiver)
	if err := putChannel(ctx, c, "filters", declared); err != nil {
		return 0, err
	}
	defer func() {
		_, _ = c.DeleteChannel(context.WithoutCancel(ctx), "filters", client.DeleteOptions{Discard: true})
	}()

	delivered := func() error {
		l, err := c.Ledger(ctx, "filters")
		if err == nil && (l.Emitters[0].Owner == "" || l.Emitters[0].Delivered != l.Accepted) {
			return fmt.Errorf("%w: %+v", errPending, l.Emitters[0])
		}
		return err
	}
	if err := wait.Poll(time.Minute, "an owner", delivered); err != nil {
		return 0, err
	}

	before, err := usageOf(p.nodes)
	if err != nil {
		return 0, err
	}
	requests := max(1, int(o.seconds*30))
	if err := errors.Join(sendTenants(ctx, c, requests, filterEmitters), wait.Poll(time.Minute, "all events delivered", delivered)); err != nil {
		return 0, err
	}

	after, err := usageOf(p.nodes)
	return (after.cpu - before.cpu) / float64(requests*filterSenders*filterBatch) * 1e6, err
}
