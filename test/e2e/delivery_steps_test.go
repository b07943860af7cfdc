package e2e

import (
	"context"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// stepped is a cluster with a flaky destination. The first process to reach the named step kills itself with SIGKILL.
type stepped struct {
	*buried
	m       *flaky
	trigger string
	sent    int
	letters map[string]apitype.DeadLetter // as first seen, by position
}

func startStepped(t *testing.T, spec func(url string) []byte) *stepped {
	t.Helper()
	m := &flaky{tries: map[string]int{}, taken: map[string]int{}, ids: map[string]map[string]bool{}}
	web := httptest.NewServer(m)
	t.Cleanup(web.Close)
	trigger := filepath.Join(t.TempDir(), "trigger")
	s := &stepped{
		m:       m,
		trigger: trigger,
		letters: map[string]apitype.DeadLetter{},
		buried: &buried{group: startGroup(t, options{Env: []string{
			"PENSTOCK_DEAD_LETTER_SCAN=1s", "PENSTOCK_CHAOS_MODE=yes", "PENSTOCK_CHAOS_MODE_TRIGGER=" + trigger,
		}})},
	}
	s.c = s.client()
	_, err := s.c.PutChannel(context.Background(), "orders", spec(web.URL), client.PutOptions{})
	require.NoError(t, err)
	waitOwned(t, s.c, "orders")
	return s
}

func (s *stepped) send() {
	sendByID(s.t, s.c, "orders", batch("k", s.sent, 10))
	s.sent += 10
}

// arm makes the next process that crosses the point end there.
func (s *stepped) arm(point string) {
	require.NoError(s.t, os.WriteFile(s.trigger+".new", []byte(point), 0o600))
	require.NoError(s.t, os.Rename(s.trigger+".new", s.trigger))
}

// dies keeps the cluster busy until a process has died at the point, and returns that process.
func (s *stepped) dies(point string, busy func()) (dead *process) {
	wait.For(s.t, "a process ends at "+point, func() error {
		busy()
		if _, err := os.Stat(s.trigger); err == nil {
			return fmt.Errorf("no process has reached the point")
		}
		for _, p := range s.nodes {
			if p.Ended() {
				dead = p
				return nil
			}
		}
		return fmt.Errorf("the process has not ended yet")
	})
	return dead
}

// killAt ends the owner at the point and starts it again.
func (s *stepped) killAt(point string, busy func()) {
	s.arm(point)
	dead := s.dies(point, busy)
	s.send()
	dead.Start()
	dead.WaitReady()
}

// look checks that every dead letter has kept its id and batch id.
func (s *stepped) look() []apitype.DeadLetter {
	var list []apitype.DeadLetter
	wait.For(s.t, "dead letters are listed", func() (err error) {
		list, err = s.c.DeadLetters(context.Background(), client.DeadLetterFilter{})
		return err
	})
	seen := map[string]bool{}
	for _, l := range list {
		at := l.Position.String()
		require.False(s.t, seen[at], "two dead letters of one event")
		seen[at] = true
		if old, ok := s.letters[at]; ok {
			require.Equal(s.t, old.ID, l.ID)
			require.Equal(s.t, old.BatchID, l.BatchID)
		}
		s.letters[at] = l
	}
	return list
}

// settle waits until nothing is pending, and checks that each event is delivered or in exactly one dead letter.
func (s *stepped) settle() apitype.LedgerRow {
	var e apitype.LedgerRow
	wait.For(s.t, "nothing is pending", func() error {
		if e = s.ledger(s.c); e.Pending != 0 || int(e.Accepted) != s.sent {
			return fmt.Errorf("%+v of %d", e, s.sent)
		}
		return nil
	})
	return e
}

// The owner dies before a send, after a send, after a dead letter's fsync, and after an outcome's commit. It also dies
// during a rewrite, a rotation and a rebuild of its volume, and at three steps of a replay. Every event is delivered or
// in exactly one dead letter, and the ledger balances. Duplicates carry only known ids, and a dead letter keeps its id.
func TestAKillAtEachStepOfDelivery(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	s := startStepped(t, func(url string) []byte {
		return channelSpec("orders", "", webhookEmitter("billing", url,
			`"retry":{"ttl":"10m","backoff":{"min":"50ms","max":"500ms"}},"dead_letter":{"max_retries":1000}`))
	})
	pause := func() { time.Sleep(20 * time.Millisecond) }
	sending := func() { s.send(); pause() }
	replay := func(pick func(n int) int) {
		if list := s.look(); len(list) > 0 {
			ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
			defer cancel()
			_, _ = s.c.Replay(ctx, apitype.ActionRequest{IDs: []string{list[pick(len(list))].ID}})
		}
		pause()
	}
	replaying := func() { replay(func(int) int { return 0 }) }
	// The newest records are in the active file, which is sealed before one of its records is rewritten. A larger file
	// waits longer for its rewrite, so it must grow slowly.
	sealing := func() {
		s.send()
		time.Sleep(time.Second)
		replay(func(n int) int { return n - 1 })
	}
	s.send()
	for range scale(t, 20, 2) {
		for _, point := range []string{"emit.before_send", "emit.after_send", "dlq.after_fsync", "emit.after_outcome"} {
			s.killAt(point, sending)
		}
		s.look()
		for _, point := range []string{"replay.before_send", "replay.after_send", "replay.after_outcome", "dlq.before_rename", "dlq.in_rotation"} {
			busy := replaying
			if point == "dlq.in_rotation" {
				busy = sealing
			}
			s.killAt(point, busy)
		}
		// A volume that is gone is rebuilt by its owner, or by the next one.
		owner := s.owner(nil)
		owner.Kill()
		require.NoError(t, os.RemoveAll(owner.DeadLetterDir))
		s.arm("dlq.in_rebuild")
		owner.Start()
		s.dies("dlq.in_rebuild", pause).Start()
		for _, p := range s.nodes {
			p.WaitReady()
		}
	}
	e := s.settle()
	dead := s.look()
	require.Len(t, dead, int(e.Dead))
	require.EqualValues(t, s.sent, e.Delivered+e.Dead)
	s.m.mu.Lock()
	require.EqualValues(t, e.Delivered, len(s.m.taken), "the destination accepted exactly the delivered events, and no dead letter")
	s.m.mu.Unlock()

	s.m.fixed.Store(true)
	wait.For(t, "everything is delivered", func() error {
		var ids []string
		for _, l := range s.look() {
			ids = append(ids, l.ID)
		}
		if len(ids) > 0 {
			_, _ = s.c.Replay(context.Background(), apitype.ActionRequest{IDs: ids[:min(len(ids), 50)]})
		}
		if e = s.ledger(s.c); e.Delivered != uint64(s.sent) {
			return fmt.Errorf("%+v of %d", e, s.sent)
		}
		return nil
	})
	s.m.mu.Lock()
	defer s.m.mu.Unlock()
	require.Len(t, s.m.taken, s.sent)
	duplicates := 0
	for id, seen := range s.m.ids {
		require.Len(t, seen, 1, "%s was sent under %v", id, seen)
		duplicates += s.m.taken[id] - 1
	}
	t.Logf("%d events, %d were dead letters, %d taken more than once", s.sent, len(s.letters), duplicates)
}

// The owner dies before the only attempt, after it, and after the commit of its outcome. No event is attempted
// twice or becomes a dead letter. An event counts as lost if it has no success outcome. That includes every event that
// missed the receiver.
func TestAtMostOnceAttemptsNothingTwiceWhateverTheStep(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	s := startStepped(t, func(url string) []byte {
		return fmt.Appendf(nil, `{"name":"orders","semantics":"at-most-once","order":"none","emitters":[%s]}`, webhookEmitter("billing", url, ""))
	})

	for range scale(t, 20, 1) {
		for _, point := range []string{"emit.before_send", "emit.after_send", "emit.after_outcome"} {
			s.killAt(point, func() { s.send(); time.Sleep(20 * time.Millisecond) })
		}
	}

	e := s.settle()
	require.Empty(t, s.look())
	require.EqualValues(t, s.sent, e.Delivered+e.Lost)
	require.NotZero(t, e.Lost)

	s.m.mu.Lock()
	defer s.m.mu.Unlock()
	missed := 0
	for i := range s.sent {
		id := fmt.Sprintf("k-%d", i)
		require.LessOrEqual(t, s.m.tries[id], 1, "%s was attempted twice", id)
		if s.m.taken[id] == 1 {
			continue
		}
		if missed++; missed > 50 {
			continue // explain reads the log: a sample
		}

		x, err := s.c.Explain(context.Background(), id, client.ExplainOptions{})
		require.NoError(t, err)
		require.Len(t, x.Events, 1, id)
		require.Equal(t, "lost", x.Events[0].Deliveries[0].State, "%s did not arrive", id)
	}

	require.LessOrEqual(t, missed, int(e.Lost), "events that missed the receiver count as lost")
	require.LessOrEqual(t, int(e.Delivered), len(s.m.taken), "only events that the destination accepted count as delivered")
	t.Logf("%d events, %d delivered, %d taken, %d lost", s.sent, e.Delivered, len(s.m.taken), e.Lost)
}
