package main

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"

	"penstock/jepsen/client"
)

// In the step quietName, a channel without emitters gets a few events, while another one fills a small log several times. A
// reader must then find all of them. The step and its channel share one name, and the other checks don't follow that channel.
const quietName = "quiet"

var quietKind = kind{
	name:    quietName,
	targets: func(p plan) []string { return only(p.Tight && p.Keep, []string{quietName}) },
	do:      outlastFlood,
}

const (
	quietRounds = 12
	// floodPerRound large events take about a quarter of a tight log.
	floodPerRound = (3 << 20) / largeEventBytes
)

// historyLosers are the steps that may rightly cost a small log its history, because they take disks, space or time.
var historyLosers = []string{"damage", "damage-only-copy", "lost-disk", "replace-all", "remove", "restore", "disk-full", "clocks"}

// drawQuiet gives the step to every suitable plan. Nearly all of them have a step that excuses a loss, so three in four drop those.
func (p *plan) drawQuiet() {
	if len(quietKind.targets(*p)) == 0 {
		return
	}

	d := newDice(p.Seed ^ 1<<46) // its own dice, so that it does not shift the other draws
	if !d.oneIn(4) {
		p.Steps = slices.DeleteFunc(p.Steps, func(s step) bool { return slices.Contains(historyLosers, s.Kind) })
	}
	p.Steps = append(p.Steps, step{At: d.upTo(p.Time / 2), Kind: quietName, Target: quietName, Seed: d.Uint64()})
	slices.SortStableFunc(p.Steps, func(a, b step) int { return cmp.Compare(a.At, b.At) })
}

func (p plan) hasStep(kinds ...string) bool {
	return slices.ContainsFunc(p.Steps, func(s step) bool { return slices.Contains(kinds, s.Kind) })
}

func outlastFlood(a *action) {
	if !a.remembersDiscards() {
		return // below that level, all channels share one horizon
	}

	var ids []string
	var first string
	for range quietRounds {
		var batch []object
		for range 1 + a.IntN(3) {
			ids = append(ids, strconv.Itoa(len(ids)))
			e := object{"specversion": "1.0", "id": ids[len(ids)-1], "source": "/quiet", "type": types[0], "data": object{}}
			batch = append(batch, e, e) // the duplicate leaves a gap in the positions
		}

		position, sent := a.ingest(a.anyClient, batch)
		if !sent {
			return
		}
		first = cmp.Or(first, position)

		for range floodPerRound {
			a.writeBulk(pick(a.dice, a.run.hosts...), largeEventBytes)
			time.Sleep(100 * time.Millisecond)
		}
	}

	if a.plan.hasStep(historyLosers...) {
		return
	}
	if a.until("a reader gets all its events", func(ctx context.Context) error { return readsExactly(ctx, a.anyClient(), first, ids) }) {
		a.confirm("%d events, with the log's horizon at %d and the first event at %s", len(ids), a.statusOf(a.run.hosts[0]).Horizon, first)
	}
}

// readsExactly fails unless the quiet channel has these ids from a position on.
func readsExactly(ctx context.Context, c *client.Client, from string, want []string) error {
	page, response := c.Tail(ctx, quietName, from, len(want)+1, 0)
	if response.Status != http.StatusOK {
		return errorOf(response)
	}

	var got []string
	for _, e := range page.Events {
		got = append(got, e.ID)
	}
	if !slices.Equal(got, want) {
		return fmt.Errorf("%s has %v, want %v", c.Node, got, want)
	}
	return nil
}
