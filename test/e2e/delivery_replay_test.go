package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/destination"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// replay asks any node, until one takes the request.
func (b *buried) replay(r apitype.ActionRequest) (res apitype.ActionResult) {
	b.t.Helper()
	wait.For(b.t, "a replay is taken", func() (err error) {
		res, err = b.c.Replay(context.Background(), r)
		return err
	})
	return res
}

// trail returns the audit records of one kind, newest first.
func (b *buried) trail(action string) (all []apitype.AuditRecord) {
	b.t.Helper()
	wait.For(b.t, "the trail", func() error {
		list, err := b.c.Audit(context.Background(), 1000)
		all = nil
		for _, r := range list {
			if r.Action == action {
				all = append(all, r)
			}
		}
		return err
	})
	return all
}

func statusOf(r apitype.ActionResult) map[string]string {
	m := map[string]string{}
	for _, s := range r.Results {
		m[s.ID] = s.Status
	}
	return m
}

// All requests go through nodes that do not own the emitter. A request with 51 ids is rejected, and the rejection is
// audited. Unknown, duplicate, resolved and foreign ids each get a response. Two concurrent operators deliver once. A
// discard moves dead to discarded, and a paused emitter sends nothing.
func TestManualReplayReportsEachIDAndIsAudited(t *testing.T) {
	t.Parallel()
	b := bury(t, 24)
	ctx := context.Background()
	owner := b.owner(nil)
	through := b.other(owner)
	b.c = through.Client()

	many, err := json.Marshal(map[string]any{"ids": append(append(append([]string{}, b.ids...), b.ids...), b.ids[:3]...)})
	require.NoError(t, err)
	status, _ := through.post("/v1/dlq/replay", "application/json", many)
	require.Equal(t, http.StatusBadRequest, status)
	trail := b.trail("dlq.replay")
	require.Len(t, trail, 1)
	require.Equal(t, "rejected", trail[0].Result)
	require.Contains(t, trail[0].Detail, "51")
	require.Len(t, b.receiver.Received("it"), 24, "nothing was sent")

	// One resolved by a discard, before.
	res, err := b.c.Discard(ctx, apitype.ActionRequest{IDs: b.ids[:1], Reason: "a test order"})
	require.NoError(t, err)
	require.Equal(t, map[string]int{"discarded": 1}, res.Counts)
	e := b.ledger(b.c)
	require.EqualValues(t, 1, e.Discarded)
	require.EqualValues(t, 23, e.Dead)
	require.Equal(t, "a test order", b.trail("dlq.discard")[0].Reason)

	// Paused: nothing is sent, and the response says why.
	require.NoError(t, b.c.PauseEmitter(ctx, "orders", "billing", "look first"))
	res = b.replay(apitype.ActionRequest{IDs: b.ids[1:2]})
	require.Equal(t, "forbidden", res.Results[0].Status)
	require.Contains(t, res.Results[0].Detail, "paused")
	require.NoError(t, b.c.ResumeEmitter(ctx, "orders", "billing", ""))

	const foreign = "00112233445566778899aabbccddeeff"
	b.receiver.Script("it")
	ids := []string{b.ids[0], b.ids[1], b.ids[1], foreign, "no id at all", b.ids[2]}
	wait.For(t, "the emitter runs again", func() error {
		res = b.replay(apitype.ActionRequest{IDs: ids, Reason: "fixed"})
		if s := statusOf(res)[b.ids[1]]; s == "not_sent" { // It is still starting.
			return fmt.Errorf("%v", res.Results)
		}
		return nil
	})
	require.Len(t, res.Results, len(ids))
	for i, want := range []string{"resolved", "delivered", "delivered", "not_found", "not_found", "delivered"} {
		require.Equal(t, ids[i], res.Results[i].ID)
		require.Equal(t, want, res.Results[i].Status, "%v", res.Results)
	}
	sum := 0
	for _, n := range res.Counts {
		sum += n
	}
	require.Equal(t, len(ids), sum)
	require.Len(t, b.receiver.Received("it"), 2, "a duplicate id is sent once")
	raw, err := json.Marshal(res)
	require.NoError(t, err)
	require.NotContains(t, string(raw), `"writer"`, "no payload in the response")
	acts := b.trail("dlq.replay")
	require.Equal(t, res.RequestID, acts[0].RequestID)
	require.Equal(t, "failure", acts[0].Result, "not all were delivered")
	require.Equal(t, ids, acts[0].IDs[len(acts[0].IDs)-len(ids):], "after the emitter and the events")

	// Two operators at once, on two nodes, many times over.
	b.receiver.Script("it", destination.Step{Delay: destination.Duration(20 * time.Millisecond)})
	var group sync.WaitGroup
	var mu sync.Mutex
	delivered := map[string]int{}
	for _, p := range []*process{through, b.other(owner, through)} {
		c := p.Client()
		group.Go(func() {
			for range 3 {
				res, err := c.Replay(ctx, apitype.ActionRequest{IDs: b.ids[3:13]})
				if err != nil {
					continue
				}
				mu.Lock()
				for id, s := range statusOf(res) {
					if s == "delivered" {
						delivered[id]++
					}
				}
				mu.Unlock()
			}
		})
	}
	group.Wait()
	for _, id := range b.ids[3:13] {
		require.Equal(t, 1, delivered[id], "%s", id)
	}
	require.Len(t, b.receiver.Received("it"), 10, "each event is delivered once, even with two operators")

	// A dry run attempts nothing and needs no intent.
	before := len(b.trail("dlq.replay"))
	res = b.replay(apitype.ActionRequest{IDs: b.ids[14:16], DryRun: true})
	require.Equal(t, map[string]int{"would_replay": 2}, res.Counts)
	require.Len(t, b.trail("dlq.replay"), before)
	b.sameIDs()
	for _, r := range b.trail("dlq.replay") {
		require.False(t, r.Open, "every intent has its outcome")
	}
	// Changes of channels are in the trail, too (P9).
	require.NotEmpty(t, b.trail("channel.put"))
	require.Equal(t, "success", b.trail("channel.put")[0].Result)
	require.Equal(t, []string{"orders"}, b.trail("channel.put")[0].IDs)
	e = b.ledger(b.c)
	require.EqualValues(t, 24, e.Delivered+e.Dead+e.Discarded)
}

// P9: deleting a channel with dead letters is rejected, and succeeds with --discard. Both attempts leave an intent with
// its outcome. Every node still shows them after the channel is gone.
func TestDeletingAChannelIsAudited(t *testing.T) {
	t.Parallel()
	b := bury(t, 3)
	ctx := context.Background()

	require.Error(t, errorOf(b.c.DeleteChannel(ctx, "orders", client.DeleteOptions{})))
	require.NoError(t, errorOf(b.c.DeleteChannel(ctx, "orders", client.DeleteOptions{Discard: true})))

	for _, p := range b.nodes {
		wait.For(t, p.ID+" shows both acts", func() error {
			records, err := p.Client().Audit(ctx, 100)
			if err != nil {
				return err
			}
			results := map[string]int{}
			for _, r := range records {
				if r.Action == "channel.delete" && !r.Open && slices.Equal(r.IDs, []string{"orders"}) && r.Actor != "" && r.RequestID != "" {
					results[r.Result]++
				}
			}
			if results["success"] != 1 || results["failure"]+results["rejected"] != 1 {
				return fmt.Errorf("%v in %+v", results, records)
			}
			return nil
		})
	}
}

// The leader, which is not the owner, dies during replays. Every id gets its result or "unknown", and a lookup resolves
// the unknown ones. The intent gets its outcome.
func TestLeaderKilledInMidReplay(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	b := bury(t, 12)
	ctx := context.Background()

	owner := b.owner(nil)
	leader := b.leader()
	if leader == owner {
		leader = b.other(owner)
		_, _ = b.run(0, "", "cluster", "transfer", leader.ID)
		wait.For(t, "the lead moves", func() error {
			if l := b.leader(); l != leader {
				return fmt.Errorf("%s leads", l.ID)
			}
			return nil
		})
	}

	asked := b.other(owner, leader)
	b.receiver.Script("it", destination.Step{Delay: destination.Duration(time.Second)})
	type result struct {
		res apitype.ActionResult
		err error
	}
	done := make(chan result, 1)
	go func() {
		res, err := asked.Client().Replay(ctx, apitype.ActionRequest{IDs: b.ids, Reason: "fixed"})
		done <- result{res, err}
	}()

	wait.For(t, "attempts are under way", func() error {
		if len(b.receiver.Received("it")) == 0 {
			return fmt.Errorf("none yet")
		}
		return nil
	})
	leader.Kill()

	r := <-done
	require.NoError(t, r.err, "the request was begun, and gets a response")
	require.Len(t, r.res.Results, 12)
	for _, s := range r.res.Results {
		require.Contains(t, []string{"delivered", "not_sent", "unknown"}, s.Status, "%v", r.res.Results)
	}

	b.c = newClient(t, owner.HTTP, asked.HTTP)
	b.receiver.Script("it")
	wait.For(t, "every id can be looked up, and open dead letters are delivered", func() error {
		letters, err := b.c.DeadLetters(ctx, client.DeadLetterFilter{})
		if err != nil {
			return err
		}
		var open []string
		for _, l := range letters {
			open = append(open, l.ID)
		}
		if len(open) > 0 {
			res, err := b.c.Replay(ctx, apitype.ActionRequest{IDs: open})
			return fmt.Errorf("%v %v", res.Counts, err)
		}
		for _, id := range b.ids {
			doc, err := b.c.DeadLetter(ctx, id)
			if err != nil || !strings.Contains(string(doc), "replayed") {
				return fmt.Errorf("%s: %s %w", id, doc, err)
			}
		}
		return nil
	})

	b.sameIDs()
	require.EqualValues(t, 12, b.ledger(b.c).Delivered)

	wait.For(t, "every intent has its outcome", func() error {
		for _, r := range b.trail("dlq.replay") {
			if r.Open {
				return fmt.Errorf("%+v", r)
			}
		}
		return nil
	})
}

// Records at and above max_retries are still listed after ten scans. They are not sent again, even after a
// restart, but a manual replay works. Poison gets no attempt, even after a failover.
func TestDeadLetterAtMaxRetriesStaysAndIsNotSent(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	b := newBuried(t, options{Env: []string{"PENSTOCK_DEAD_LETTER_SCAN=1s"}})
	ctx := context.Background()
	b.receiver.Script("it", destination.Step{Status: 500})
	_, err := b.c.PutChannel(ctx, "orders", channelSpec("orders", `"types":["e2e.counted"],"on_invalid":"poison"`,
		webhookEmitter("billing", b.web+"/hook/it", `"retry":{"max_attempts":1},"dead_letter":{"max_retries":2}`)), client.PutOptions{})
	require.NoError(t, err)
	waitOwned(t, b.c, "orders")
	sendByID(t, b.c, "orders", batch("d", 0, 2))
	poison := []byte(`[{"specversion":"1.0","id":"p","source":"/e2e/p","type":"other","data":1}]`)
	sendByID(t, b.c, "orders", poison)
	list := func() (dead []apitype.DeadLetter) {
		wait.For(t, "listed", func() error {
			letters, err := b.c.DeadLetters(ctx, client.DeadLetterFilter{Selector: apitype.Selector{State: "dead"}})
			dead = letters
			return err
		})
		return dead
	}

	wait.For(t, "both at max_retries", func() error {
		dead := list()
		if len(dead) != 2 || dead[0].Redeliveries != 2 || dead[1].Redeliveries != 2 {
			return fmt.Errorf("%+v", dead)
		}
		return nil
	})
	ids := []string{list()[0].ID, list()[1].ID}
	res := b.replay(apitype.ActionRequest{IDs: ids[1:]}) // a failed manual replay exceeds max_retries by one
	require.Equal(t, "failed", res.Results[0].Status)
	sends := len(b.receiver.Received("it"))
	quiet := func(scans int) {
		t.Helper()
		time.Sleep(time.Duration(scans) * 1100 * time.Millisecond)
		require.Len(t, b.receiver.Received("it"), sends, "nothing further is sent")
		dead := list()
		require.Len(t, dead, 2)
		require.EqualValues(t, 2, dead[0].Redeliveries)
		require.EqualValues(t, 3, dead[1].Redeliveries)
	}
	quiet(10)
	owner := b.owner(nil) // the restart, and a failover: poison gets no attempt, and the counts are kept
	owner.Kill()
	b.c = newClient(t, b.other(owner).HTTP, b.other(owner, b.other(owner)).HTTP)
	b.owner(owner)
	quiet(3)
	owner.Start()
	owner.WaitReady()
	b.c = b.client()
	require.EqualValues(t, 1, b.ledger(b.c).Poison)
	for _, r := range b.receiver.Received("it") {
		require.NotEqual(t, "p", r.ID, "poison was attempted")
	}
	b.receiver.Script("it")
	wait.For(t, "a manual replay works", func() error {
		res := b.replay(apitype.ActionRequest{IDs: ids})
		if res.Counts["delivered"]+res.Counts["resolved"] != 2 {
			return fmt.Errorf("%v", res.Results)
		}
		return nil
	})
	letters, err := b.c.DeadLetters(ctx, client.DeadLetterFilter{Selector: apitype.Selector{State: "poison"}})
	require.NoError(t, err)
	require.Len(t, letters, 1)
	require.Equal(t, "forbidden", b.replay(apitype.ActionRequest{IDs: []string{letters[0].ID}}).Results[0].Status, "poison needs force")
	require.Equal(t, "delivered", b.replay(apitype.ActionRequest{IDs: []string{letters[0].ID}, Force: true}).Results[0].Status)
	e := b.ledger(b.c)
	require.EqualValues(t, 3, e.Delivered)
}
