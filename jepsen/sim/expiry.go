package main

import (
	"context"
	"slices"
	"time"

	"penstock/internal/loop"
	"penstock/jepsen/check"
)

// drawExpiring returns a channel whose events expire, and some of which fail for long enough to do so. Like drawLater, it
// has dice of its own.
func drawExpiring(p plan) (_ channel, wanted bool) {
	d := newDice(p.Seed ^ 1<<62)
	if p.Tight || p.Flood || !d.oneIn(3) {
		return channel{}, false
	}

	c := drawChannel(d, "expiring", true)
	c.Rate = min(c.Rate, 10)
	c.Source = false // The check needs an acknowledgement to bound the time of a commit.
	for i := range c.Emitters {
		e := &c.Emitters[i]
		if e.Kind == "file" {
			continue
		}

		e.ExpireAfter = pick(d, 2*time.Second, 5*time.Second, 20*time.Second)
		if d.oneIn(2) {
			c.drawTiming(d, p, e)
		}
	}
	return c, true
}

// expires reports whether an emitter of the channel has an expire_after.
func (c channel) expires() bool {
	return slices.ContainsFunc(c.Emitters, func(e emitter) bool { return e.ExpireAfter > 0 })
}

// watchDiscards records each rise in the discarded events of the channels with expiry, until ctx ends.
func (r *run) watchDiscards(ctx context.Context) {
	channels := slices.DeleteFunc(slices.Clone(r.plan.Channels), func(c channel) bool { return !c.expires() })
	highest := map[string]uint64{}

	for len(channels) > 0 && loop.Sleep(ctx, r.plan.stretched(time.Second/2)) {
		// Nothing can expire before the clients begin, and a linearizable read would disturb the first steps.
		if !r.loaded.Load() {
			continue
		}

		for _, c := range channels {
			ledger, err := r.anyClient().Ledger(ctx, c.Name)
			if err != nil {
				continue
			}

			for _, row := range ledger.Emitters {
				if row.Discarded > highest[row.Emitter] {
					highest[row.Emitter] = row.Discarded
					r.discards = append(r.discards, check.DiscardCount{Emitter: row.Emitter, By: r.clock.Now(), Events: row.Discarded})
					r.reach(eventsExpired)
				}
			}
		}
	}
}
