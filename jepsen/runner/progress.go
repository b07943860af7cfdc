//go:build linux

package runner

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"penstock/jepsen/client"
	"penstock/jepsen/workload"
)

// progressTimeout is the time in which a degraded cluster must acknowledge and deliver a new event.
const progressTimeout = time.Minute

// progress waits until a node has acknowledged a new event on each channel, and the emitters have caught up with it.
func (r *run) progress(ctx context.Context, host string) error {
	c := r.clients[slices.IndexFunc(r.clients, func(c *client.Client) bool { return c.Node == host })]

	var probes sync.WaitGroup
	errs := make([]error, len(r.channels()))
	for i, channel := range r.channels() {
		probes.Go(func() {
			if errs[i] = workload.Probe(ctx, r.env, c, channel); errs[i] == nil {
				errs[i] = awaitDeliveries(ctx, c, channel)
			}
		})
	}

	probes.Wait()
	return errors.Join(errs...)
}

// awaitDeliveries waits until each emitter of a channel has resolved as many events as it had accepted at first.
func awaitDeliveries(ctx context.Context, c *client.Client, channel string) error {
	wanted := map[string]uint64{}
	return poll(ctx, func(ctx context.Context) error {
		ledger, err := c.Ledger(ctx, channel)
		if err != nil {
			return fmt.Errorf("wait for the deliveries of %s: %w", channel, err)
		}

		if len(wanted) == 0 {
			for _, row := range ledger.Emitters {
				wanted[row.Emitter] = row.Accepted
			}
		}

		for _, row := range ledger.Emitters {
			if resolved := row.Accepted - row.Pending; resolved < wanted[row.Emitter] {
				return fmt.Errorf("%s on %q has resolved %d of %d events", row.Emitter, row.Owner, resolved, wanted[row.Emitter])
			}
		}
		return nil
	})
}
