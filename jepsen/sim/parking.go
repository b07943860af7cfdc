package main

import (
	"cmp"
	"context"
	"slices"
	"time"

	"penstock/jepsen/check"
)

const (
	beginParkingName = "begin-parking"
	parkingChannel   = "parking"

	// untilGarbled is a time in which the step's channel almost certainly gets a garbled event.
	untilGarbled = 10 * time.Second
)

// beginParkingKind changes a channel from skip to park, and corrects its filter, while its emitter has sent a batch without a
// garbled event and could not yet commit the poison. The next runner must not send that event under the batch's id.
var beginParkingKind = kind{
	name:    beginParkingName,
	targets: func(p plan) []string { return only(p.channelOf(parkingChannel) != "", []string{"all"}) },
	do:      beginParking,
}

// drawBeginParking gives the step and its channel to one in three suitable plans.
func (p *plan) drawBeginParking() {
	d := newDice(p.Seed ^ 1<<53) // its own dice, so that it does not shift the other draws
	if p.Tight || p.Flood || !d.oneIn(3) {
		return
	}

	c := channel{
		Name:      parkingChannel,
		Semantics: pick(d, "at-least-once", "exactly-once"),
		Order:     pick(d, "key", "key", "total"),
		Skip:      true,
		Rate:      10,
		Batch:     4,
		Garbled:   true,
	}
	e := emitter{Name: parkingChannel, Kind: "webhook", Batch: 50, Concurrency: 1, Budget: check.Days}
	e.Tenants = tenants[:2]
	c.Emitters = []emitter{e}
	p.Channels = append(p.Channels, c)

	p.Steps = append(p.Steps, step{At: d.upTo(p.Time / 3), For: untilGarbled, Kind: beginParkingName, Target: "all", Seed: d.Uint64()})
	slices.SortStableFunc(p.Steps, func(a, b step) int { return cmp.Compare(a.At, b.At) })
}

func beginParking(a *action) {
	onEmitter := *a
	onEmitter.Target = parkingChannel
	setLenient := func(lenient bool) {
		onEmitter.applySpec(func(c *channel, i int) {
			c.Skip = false
			c.Emitters[i].Lenient = lenient
		})
	}

	// Poison is committed only once it is on the volume.
	release := a.reserveVolumes()
	for _, h := range a.hosts {
		h.lettersFail.Store(true)
	}
	time.Sleep(a.For)
	setLenient(true)
	time.Sleep(2 * attemptTimeout) // for the runner's restart
	for _, h := range a.hosts {
		h.lettersFail.Store(false)
	}
	release()

	// From now on garbled events are parked, and the correction alone must deliver them in their place.
	setLenient(false)
	time.Sleep(a.For)
	setLenient(true)
}

// reserveVolumes keeps the failure of the volumes apart from a step that needs its responses, because an emitter loses those if it
// moves before it could write them.
func (r *run) reserveVolumes() (release func()) {
	r.volumeTurn <- struct{}{}
	return func() { <-r.volumeTurn }
}

// holdsFailures reports whether, from feature level 2, an event that fails in a filter, a transform or a sink holds its key.
func (c channel) holdsFailures() bool { return c.parks() && c.Semantics != "at-most-once" }

// correctKind makes an emitter's expressions work for garbled events, also if it is draining. It is in no plan.
var correctKind = kind{name: "correct", do: func(a *action) {
	a.applyEvenIfDraining(func(c *channel, i int) {
		c.Emitters[i].Lenient = true
		c.Emitters[i].Transform.Strict = false
	})
}}

// correctSpecs ends the run's mistakes, because nothing else frees the keys of garbled events.
func (r *run) correctSpecs() {
	id := len(r.plan.Steps)
	for _, planned := range r.plan.Channels {
		r.operator.mu.Lock()
		c := r.specs[planned.Name]
		r.operator.mu.Unlock()

		for _, e := range c.Emitters {
			mayFail := e.Transform.Strict || (e.Tenants != nil && !e.Lenient)
			if c.Garbled && c.holdsFailures() && mayFail {
				id++
				r.take(correctKind, step{Kind: correctKind.name, Target: e.Name}, id)
			}
		}
	}
}

// watchLevel records a time by which the cluster has reached the level from which failed events hold their keys. It returns
// then, or when ctx ends.
func (r *run) watchLevel(ctx context.Context) {
	const level = 2

	for ctx.Err() == nil {
		if r.loaded.Load() && !r.pinned() && r.hasLevel(ctx, level) {
			r.parksFrom = r.clock.Now()
			return
		}
		time.Sleep(time.Second)
	}
}
