package main

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"penstock/internal/loop"
	"penstock/jepsen/client"
)

const (
	reuseChannel = "reused"
	reuseLevel   = 2 // from which conflicts are kept
)

// reuser is a producer that sends different events under the same few ids, and sends each of them many times.
type reuser struct {
	*run
	acknowledged map[string]string // the data of each acknowledged event, by its client.Sum
}

// reusesIDs reports whether the plan has a reuser. Like the writers of offsets and of timed events, it needs free space and a log
// that survives. Its events must also stay readable until the end.
func (p plan) reusesIDs() bool {
	keepsHistory := p.Keep && p.Time < time.Hour && !p.cutsLog() && !p.overtakes()
	return (p.Offsets || p.Timed) && keepsHistory
}

// reuseSpec returns a channel that keeps its events and ids for the whole run.
func reuseSpec() []byte {
	return channel{Name: reuseChannel, Semantics: "at-least-once", Order: "none"}.spec(plan{Keep: true})
}

// send posts batches until ctx ends. Each has one new id, so that it can't be rejected for having only conflicts.
func (u *reuser) send(ctx context.Context) {
	d := newDice(u.plan.Seed ^ 1<<47)
	for n := 0; loop.Sleep(ctx, time.Second); n++ {
		if !u.hasLevel(ctx, reuseLevel) {
			continue
		}

		ids := []string{fmt.Sprint("new-", n)}
		for range 3 {
			ids = append(ids, fmt.Sprint("reused-", n/8+d.IntN(2)))
		}

		var batch, sent []string
		for _, id := range ids {
			data := fmt.Sprintf(`{"of":%q,"version":%d}`, id, d.IntN(3))
			sent = append(sent, data)
			batch = append(batch, fmt.Sprintf(`{"specversion":"1.0","id":%q,"source":"/reuser","type":%q,"data":%s}`, id, types[0], data))
		}

		body := []byte("[" + strings.Join(batch, ",") + "]")
		a := u.anyClient().Do(ctx, http.MethodPost, "/v1/channels/"+reuseChannel+"/events", nil, "application/cloudevents-batch+json", body)
		if a.Outcome != client.Done {
			continue
		}
		for _, data := range sent {
			u.acknowledged[client.Sum([]byte(data))] = data
		}
	}
}

// check verifies that each acknowledged event is stored, that none is stored twice, and that no two share an id. An error means
// that the node may not have applied everything yet.
func (u *reuser) check(ctx context.Context) error {
	node := u.anyClient()
	ids, sums := map[string]bool{}, map[string]bool{}

	for from := "1"; ; {
		page, a := node.Tail(ctx, reuseChannel, from, 1000, 0)
		if page.First > 0 && from == "1" { // the log before the channel's events is gone
			from = fmt.Sprint(page.First)
			continue
		}
		if err := errorOf(a); err != nil {
			return err
		}
		if len(page.Events) == 0 && (page.Next == from || page.Next == "") {
			break
		}

		for _, e := range page.Events {
			if ids[e.ID] || sums[e.Sum] {
				u.violation(reuseChannel, "the event %s at %s repeats the id or the data of an earlier one", e.ID, e.Position)
				return nil
			}
			ids[e.ID], sums[e.Sum] = true, true
		}
		from = page.Next
	}

	for _, sum := range slices.Sorted(maps.Keys(u.acknowledged)) {
		if !sums[sum] {
			return fmt.Errorf("the acknowledged event %s is not stored", u.acknowledged[sum])
		}
	}
	return nil
}
