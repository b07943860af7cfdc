package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"penstock/client"
)

// traffic is one load of the part outbox.
type traffic struct {
	name      string
	producers int
	batch     int   // events in one request, both in and out
	perSecond int   // requests; 0 means as fast as the events arrive
	claims    []int // the worker's batch sizes to try
}

var (
	steady   = traffic{name: "single events, 500/s", producers: 32, batch: 1, perSecond: 500, claims: []int{1, 10, 100}}
	flatOut  = traffic{name: "single events, flat out", producers: 32, batch: 1, claims: []int{10, 30, 100, 1000}}
	traffics = []traffic{steady, flatOut, {name: "batches of 100, flat out", producers: 8, batch: 100, claims: []int{100, 300, 1000, 3000}}}
)

// better reports whether a is the better result: the lower p99 at a fixed rate, and otherwise the higher rate.
func (t traffic) better(a, b trip) bool {
	if t.perSecond > 0 {
		return a.p99 < b.p99
	}
	return a.rate > b.rate
}

// longestTrip keeps the part under two minutes.
const longestTrip = 2 * time.Second

// outboxRun holds the settings that both systems share.
type outboxRun struct {
	options
	destination *destination
	rows        map[string]string // of the table, by traffic
}

// compareOutbox measures the way from the producer to the webhook, through Penstock and through an outbox table.
func compareOutbox(ctx context.Context, o options) (string, error) {
	r := outboxRun{options: o, destination: newDestination(), rows: map[string]string{}}
	defer r.destination.server.Close()

	p := &penstock{binary: o.binary}
	if err := withCluster(o, p, func() error { return r.penstock(ctx, p) }); err != nil {
		return "", err
	}
	if err := r.postgres(ctx); err != nil {
		return "", err
	}

	var b strings.Builder
	fmt.Fprintf(&b, "Median of %d runs. Times are in ms, and CPU in seconds per 100 000 events.\n\n"+
		"| load | system | events/s | acknowledged p50 | arrived p50 | arrived p99 | CPU | events per webhook |\n"+
		"|---|---|---:|---:|---:|---:|---:|---:|\n", o.rounds)
	for _, t := range traffics {
		b.WriteString(r.rows[t.name])
	}
	return b.String(), nil
}

func (r outboxRun) length() time.Duration { return min(r.duration(), longestTrip) }

// addRow warms a system up, measures it, and adds the medians to the table.
func (r outboxRun) addRow(ctx context.Context, name string, t traffic, path route) error {
	// The first, shorter run only warms up.
	var trips []trip
	for _, length := range append([]time.Duration{r.length() / 2}, slices.Repeat([]time.Duration{r.length()}, r.rounds)...) {
		if err := settle(r.dir); err != nil {
			return err
		}
		one, err := r.destination.measure(ctx, t, path, length)
		if err != nil {
			return fmt.Errorf("%s, %s: %w", name, t.name, err)
		}
		trips = append(trips, one)
	}

	mid := func(of func(trip) float64) float64 {
		var values []float64
		for _, one := range trips[1:] {
			values = append(values, of(one))
		}
		return median(values)
	}

	r.rows[t.name] += fmt.Sprintf("| %s | %s | %.0f | %.1f | %.1f | %.1f | %.1f | %.0f |\n", t.name, name,
		mid(func(t trip) float64 { return t.rate }), mid(func(t trip) float64 { return t.acknowledged }),
		mid(func(t trip) float64 { return t.p50 }), mid(func(t trip) float64 { return t.p99 }),
		mid(func(t trip) float64 { return t.cpu }), mid(func(t trip) float64 { return t.perWebhook }))
	return nil
}

// penstock measures each traffic pattern through the Penstock cluster.
func (r outboxRun) penstock(ctx context.Context, p *penstock) error {
	leader, _, err := p.roles(ctx)
	if err != nil {
		return err
	}
	c, err := clientOf(leader)
	if err != nil {
		return err
	}
	defer c.Close()

	for i, t := range traffics {
		path, err := r.routeThrough(ctx, p, c, fmt.Sprint("outbox", i), t.batch)
		if err != nil {
			return err
		}
		if err := r.addRow(ctx, "Penstock, 3 nodes", t, path); err != nil {
			return err
		}
	}
	return nil
}

// routeThrough creates a channel that delivers to the destination, unless it exists.
func (r outboxRun) routeThrough(ctx context.Context, p *penstock, c *client.Client, channel string, batch int) (route, error) {
	send := func(ctx context.Context, events [][]byte) error {
		_, err := c.Send(ctx, channel, bytes.Join(events, []byte("\n")), "application/x-ndjson", client.SendOptions{IdempotencyKey: uuid.NewString()})
		return err
	}

	return route{send, p.processes(), channel}, putChannel(ctx, c, channel, fmt.Sprintf(`{"semantics":"at-least-once","order":"none","source":%q,"type":%q,
		"emitters":[{"name":"e","kind":"webhook","concurrency":%d,"batch":{"events":%d},"webhook":%s}]}`,
		outboxSource, outboxType, webhooksInFlight, batch, r.destination.webhookSpec()))
}

// postgres measures each traffic pattern through a PostgreSQL outbox, with its best claim size.
func (r outboxRun) postgres(ctx context.Context) error {
	db, err := startPostgres(ctx, r.dir)
	if err != nil {
		return err
	}
	defer db.stop()

	for _, t := range traffics {
		claim, err := r.bestClaim(ctx, db, t)
		if err != nil {
			return err
		}
		err = db.withWorker(ctx, r.destination.endpoint, claim, t.batch, func(path route) error {
			return r.addRow(ctx, fmt.Sprintf("PostgreSQL, 1 node, `LIMIT %d`", claim), t, path)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// bestClaim tries each batch size of the worker briefly.
func (r outboxRun) bestClaim(ctx context.Context, db *postgres, t traffic) (claim int, err error) {
	var best, got trip
	for _, size := range t.claims {
		err := db.withWorker(ctx, r.destination.endpoint, size, t.batch, func(path route) (err error) {
			// A short run opens the connections.
			if _, err := r.destination.measure(ctx, t, path, r.length()/8); err != nil {
				return err
			}
			got, err = r.destination.measure(ctx, t, path, r.length()/2)
			return err
		})
		if err != nil {
			return 0, err
		}

		fmt.Fprintf(os.Stderr, "outbox %-26s LIMIT %-5d %7.0f/s, p99 %.1f ms\n", t.name, size, got.rate, got.p99)
		if claim == 0 || t.better(got, best) {
			claim, best = size, got
		}
	}
	return claim, nil
}
