package main

import (
	"cmp"
	"slices"
	"time"

	"penstock/jepsen/check"
)

// A plan with a crash loop has this channel and this emitter.
const (
	crashLoopChannel = "sieve"
	crashLoopEmitter = crashLoopChannel + "1"
)

// drawCrashLoop gives one in four suitable plans a file emitter with a filter, and a dozen kills that aim at its owner.
//
// A filter gives one batch many outcomes, and a file is named after its batch. So if a crash ever separates those outcomes,
// the rest of the batch replaces the complete file. Other destinations would only see harmless duplicates.
func (p *plan) drawCrashLoop(d dice) {
	if p.Tight || p.Flood || !d.oneIn(4) {
		return
	}

	p.Channels = append(p.Channels, channel{
		Name:      crashLoopChannel,
		Semantics: pick(d, "at-least-once", "exactly-once"),
		Order:     "none",
		Rate:      20,
		Batch:     50,
		Emitters: []emitter{{
			Name:        crashLoopEmitter,
			Kind:        "file",
			Batch:       50,
			Concurrency: pick(d, 1, 4),
			Budget:      check.Days,
			selection:   selection{Tenants: tenants[:2]},
		}},
	})

	for range 12 {
		p.Steps = append(p.Steps, step{
			At:     d.upTo(p.Time),
			For:    d.upTo(2 * time.Second),
			Kind:   "kill",
			Target: "owner",
			Seed:   d.Uint64(),
		})
	}
	slices.SortStableFunc(p.Steps, func(a, b step) int { return cmp.Compare(a.At, b.At) })
}
