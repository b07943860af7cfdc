package e2e

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// flaky is a slow destination. It rejects a quarter of the events until it is fixed, and fails another quarter twice.
type flaky struct {
	fixed atomic.Bool
	mu    sync.Mutex
	tries map[string]int
	taken map[string]int
	ids   map[string]map[string]bool // webhook and batch id, by event id
}

func (m *flaky) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	id := r.Header.Get("ce-id")
	m.mu.Lock()
	m.tries[id]++
	n := m.tries[id]
	if m.ids[id] == nil {
		m.ids[id] = map[string]bool{}
	}
	m.ids[id][r.Header.Get("webhook-id")+" "+r.Header.Get("Penstock-Compaction-Id")] = true
	m.mu.Unlock()
	time.Sleep(time.Duration(rand.IntN(20)) * time.Millisecond)
	switch h := xxhash.Sum64String(id) % 4; {
	case h == 0 && !m.fixed.Load():
		w.WriteHeader(410)
		return
	case h == 1 && n <= 2:
		w.WriteHeader(503)
		return
	}
	m.mu.Lock()
	m.taken[id]++
	m.mu.Unlock()
}

// The owner is killed at random moments during deliveries, retries, dead-lettering and replays. The replays come from
// the schedule and from two operators at once. Every event is delivered or in exactly one dead letter, and the ledger
// balances. A duplicate carries known ids, and a dead letter's id never changes.
func TestKillsOfTheOwnerDuringDeliveryAndReplay(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	m := &flaky{tries: map[string]int{}, taken: map[string]int{}, ids: map[string]map[string]bool{}}
	web := httptest.NewServer(m)
	t.Cleanup(web.Close)
	b := &buried{group: startGroup(t, options{Env: []string{"PENSTOCK_DEAD_LETTER_SCAN=1s"}})}
	b.c = b.client()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	_, err := b.c.PutChannel(ctx, "orders", channelSpec("orders", "", webhookEmitter("billing", web.URL,
		`"retry":{"ttl":"10m","backoff":{"min":"50ms","max":"500ms"}},"dead_letter":{"max_retries":1000}`)), client.PutOptions{})
	require.NoError(t, err)
	waitOwned(t, b.c, "orders")

	var group sync.WaitGroup
	letterOf := map[string]string{} // id of the dead letter by position
	for range 2 {
		c := b.client()
		group.Go(func() { // an operator
			for ctx.Err() == nil {
				time.Sleep(200 * time.Millisecond)
				letters, err := c.DeadLetters(ctx, client.DeadLetterFilter{})
				if err != nil || len(letters) == 0 {
					continue
				}
				var ids []string
				for _, l := range letters[:min(len(letters), 20)] {
					ids = append(ids, l.ID)
				}
				_, _ = c.Replay(ctx, apitype.ActionRequest{IDs: ids})
			}
		})
	}
	watch := b.client()
	group.Go(func() {
		for ctx.Err() == nil {
			time.Sleep(100 * time.Millisecond)
			letters, _ := watch.DeadLetters(ctx, client.DeadLetterFilter{})
			for _, l := range letters {
				if old, ok := letterOf[l.Position.String()]; ok && old != l.ID {
					t.Errorf("the dead letter at %s was %s and is %s", l.Position, old, l.ID)
				}
				letterOf[l.Position.String()] = l.ID
			}
		}
	})
	sent := 0
	for range scale(t, 20, 4) {
		until := time.Now().Add(time.Duration(500+rand.IntN(2000)) * time.Millisecond)
		for time.Now().Before(until) {
			sendByID(t, b.c, "orders", batch("k", sent, 10))
			sent += 10
			time.Sleep(50 * time.Millisecond)
		}
		owner := b.owner(nil)
		owner.Kill()
		sendByID(t, b.c, "orders", batch("k", sent, 10))
		sent += 10
		owner.Start()
		owner.WaitReady()
	}
	m.fixed.Store(true)
	wait.For(t, "everything is delivered", func() error {
		if e := b.ledger(b.c); e.Delivered != uint64(sent) {
			return fmt.Errorf("%+v of %d", e, sent)
		}
		return nil
	})
	stop()
	group.Wait()
	require.NotEmpty(t, letterOf, "there were dead letters")
	m.mu.Lock()
	defer m.mu.Unlock()
	require.Len(t, m.taken, sent)
	duplicates := 0
	for id, seen := range m.ids {
		require.Len(t, seen, 1, "%s was sent under %v", id, seen)
		duplicates += m.taken[id] - 1
	}
	t.Logf("%d events, %d dead letters, %d taken more than once", sent, len(letterOf), duplicates)
}

// Events that miss the receiver count as lost, and none is attempted twice.
func TestAtMostOnceThroughKillsAttemptsNothingTwice(t *testing.T) {
	t.Parallel()
	m := &flaky{tries: map[string]int{}, taken: map[string]int{}, ids: map[string]map[string]bool{}}
	web := httptest.NewServer(m)
	t.Cleanup(web.Close)

	b := &buried{group: startGroup(t, options{})}
	b.c = b.client()
	spec := fmt.Appendf(nil, `{"name":"orders","semantics":"at-most-once","order":"none","emitters":[%s]}`, webhookEmitter("billing", web.URL, ""))
	_, err := b.c.PutChannel(context.Background(), "orders", spec, client.PutOptions{})
	require.NoError(t, err)
	waitOwned(t, b.c, "orders")

	sent := 0
	for range scale(t, 10, 2) {
		for range 20 {
			sendByID(t, b.c, "orders", batch("m", sent, 10))
			sent += 10
			time.Sleep(20 * time.Millisecond)
		}
		owner := b.owner(nil)
		owner.Kill()
		owner.Start()
		owner.WaitReady()
	}

	var e apitype.LedgerRow
	wait.For(t, "all resolved", func() error {
		if e = b.ledger(b.c); e.Pending != 0 {
			return fmt.Errorf("%+v", e)
		}
		return nil
	})

	m.mu.Lock()
	defer m.mu.Unlock()
	for id, n := range m.tries {
		require.Equal(t, 1, n, "%s was attempted twice", id)
	}

	require.EqualValues(t, sent, e.Accepted)
	require.Zero(t, e.Dead)
	require.EqualValues(t, sent, e.Delivered+e.Lost)
	require.LessOrEqual(t, e.Delivered, uint64(len(m.taken)), "only events that the receiver accepted count as delivered")
	require.LessOrEqual(t, sent-len(m.taken), int(e.Lost), "events that missed the receiver count as lost")
	t.Logf("%d events, %d delivered, %d taken, %d lost", sent, e.Delivered, len(m.taken), e.Lost)
}
