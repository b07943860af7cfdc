package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"penstock/jepsen/destination"
)

// In the step successionName, the operator changes a channel's order keys or replaces its emitter, several times, while the
// destination refuses the oldest events. The step judges itself, and the other checks don't follow its channel.
const successionName = "succession"

var successionKind = kind{
	name:     successionName,
	harmless: true,
	targets:  func(p plan) []string { return only(!p.Tight && !p.Flood, []string{successionName}) },
	do:       makeSuccessions,
}

const (
	successionPeople  = 3
	successionChanges = 3
)

// drawSuccession gives the step to every second suitable plan.
func (p *plan) drawSuccession() {
	d := newDice(p.Seed ^ 1<<53) // its own dice, so that it does not shift the other draws
	if len(successionKind.targets(*p)) == 0 || d.oneIn(2) {
		return
	}

	p.Steps = append(p.Steps, step{At: d.upTo(p.Time * 2 / 3), Kind: successionName, Target: successionName, Seed: d.Uint64()})
	slices.SortStableFunc(p.Steps, func(a, b step) int { return cmp.Compare(a.At, b.At) })
}

// successionChannel has the settings of the step's channel. All of its emitters but the last are draining.
type successionChannel struct {
	keyFrom  string // "" for a total order
	emitters int
	batch    int
}

func successionChannelOf(s step) successionChannel {
	d := newDice(^s.Seed)
	return successionChannel{keyFrom: pick(d, "/who", "/who", ""), emitters: 1, batch: pick(d, 1, 1, 4)}
}

func (c successionChannel) spec() []byte {
	s := object{"name": successionName, "semantics": "at-least-once", "order": "total", "dedup": object{"window": "168h"}}
	if c.keyFrom != "" {
		s["order"], s["key_from"] = "key", []string{c.keyFrom}
	}

	var emitters []object
	for i := range c.emitters {
		emitters = append(emitters, object{
			"name":     fmt.Sprint(successionName, i),
			"kind":     "webhook",
			"draining": i < c.emitters-1,
			"webhook":  object{"url": "http://" + destinationAddr + "/d/" + successionName},
			"batch":    object{"events": c.batch},
			"retry":    object{"backoff": object{"min": "1s", "max": "2s"}},
		})
	}
	s["emitters"] = emitters
	return made(json.Marshal(s))
}

func makeSuccessions(a *action) {
	defer a.until("its channel is deleted", func(ctx context.Context) error { return a.discardChannel(ctx, successionName) })

	// Below that level, the changes are refused while there is a backlog.
	if !a.remembersDiscards() {
		return
	}

	c, dest := successionChannelOf(a.step), a.destinations.succession
	for round := range successionChanges + 1 {
		if round > 0 && !c.change(a) {
			return
		}
		if a.oneIn(3) {
			dest.refuse(round)
		}
		if _, sent := a.ingest(a.anyClient, successionEvents(round)); !sent {
			return
		}
		time.Sleep(a.upTo(2 * time.Second))
	}

	dest.refuse(-1)
	if !a.until("its events arrive", func(context.Context) error { return dest.hasAll() }) {
		return
	}
	if err := dest.inOrder(); err != nil {
		a.violation(a.Target, "%v", err)
	}
	a.confirm("%+v", c)
}

// change gives the channel new keys, a new emitter or both.
func (c *successionChannel) change(a *action) bool {
	rekeys := a.oneIn(2)
	switch {
	case rekeys && c.keyFrom == "/who":
		c.keyFrom = "/alias"
	case rekeys:
		c.keyFrom = "/who"
	}
	if !rekeys || a.oneIn(3) {
		c.emitters++
	}

	return a.until("the spec is applied", func(ctx context.Context) error {
		return errorOf(a.putSpec(ctx, a.anyClient(), successionName, c.spec()))
	})
}

// successionEvents returns one event for each person. Its id is the person and the round.
func successionEvents(round int) (batch []object) {
	for person := range successionPeople {
		batch = append(batch, object{
			"specversion": "1.0", "id": fmt.Sprint(person, "/", round), "source": "/succession", "type": types[0],
			"data": object{"who": fmt.Sprint("p", person), "alias": fmt.Sprint("alias", person)},
		})
	}
	return batch
}

// successionDestination refuses the events of one round with 503, at first those of round 0.
type successionDestination struct {
	mu      sync.Mutex
	refused int
	rounds  map[string][]int // by person, in the order of their first arrival
}

func (d *successionDestination) refuse(round int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.refused = round
}

func (d *successionDestination) serve(w http.ResponseWriter, events []destination.Event) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for _, e := range events {
		person, text, _ := strings.Cut(e.ID, "/")
		round := made(strconv.Atoi(text))
		if round == d.refused {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		if !slices.Contains(d.rounds[person], round) {
			d.rounds[person] = append(d.rounds[person], round)
		}
	}
}

func (d *successionDestination) hasAll() error {
	d.mu.Lock()
	defer d.mu.Unlock()

	for person := range successionPeople {
		if len(d.rounds[strconv.Itoa(person)]) <= successionChanges {
			return fmt.Errorf("the destination has only the rounds %v", d.rounds)
		}
	}
	return nil
}

func (d *successionDestination) inOrder() error {
	d.mu.Lock()
	defer d.mu.Unlock()

	for _, rounds := range d.rounds {
		if !slices.IsSorted(rounds) {
			return fmt.Errorf("new events have overtaken the backlog from before a change: %v", d.rounds)
		}
	}
	return nil
}
