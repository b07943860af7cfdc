package workload

import (
	"context"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/internal/testkit/bubble"
	"penstock/jepsen/check"
	"penstock/jepsen/client"
	"penstock/jepsen/fakenode"
	"penstock/jepsen/history"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// play runs writers, a source and readers against three fake nodes for a moment and judges the histories.
func play(t *testing.T, tune func(*fakenode.Store)) map[string]check.Result {
	store := fakenode.NewStore()
	tune(store)
	env := &Env{Clock: history.NewClock(), Dir: filepath.Join(t.TempDir(), "history"), Seed: 7}
	for i := range 3 {
		server := bubble.Server(t, store.Handler())
		c := client.NewDial(fmt.Sprintf("n%d", i+1), server.URL, time.Second, bubble.Transport(t).DialContext)
		t.Cleanup(c.Close)
		env.Clients = append(env.Clients, c)
	}
	stop, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
	defer cancel()
	last, giveUp := context.WithTimeout(t.Context(), 5*time.Second)
	defer giveUp()

	single, err := NewWriter(env, "o1", Orders, 1, 5*time.Millisecond)
	require.NoError(t, err)
	batches, err := NewWriter(env, "o2", Orders, 10, 5*time.Millisecond)
	require.NoError(t, err)
	source, err := NewOffsetWriter(env, "s1")
	require.NoError(t, err)
	offsets, err := NewOffsetReader(env, "r1", env.Clients[0], []*OffsetWriter{source})
	require.NoError(t, err)
	tail, err := NewReader(env, "t1", env.Clients[1], Orders)
	require.NoError(t, err)
	done := make(chan error, 5)
	for _, f := range []func() error{
		func() error { return single.Run(stop, last) }, func() error { return batches.Run(stop, last) },
		func() error { return source.Run(stop, last) }, func() error { return offsets.Run(stop) },
		func() error { return tail.Follow(stop) },
	} {
		go func() { done <- f() }()
	}
	for range 5 {
		require.NoError(t, <-done)
	}
	// The writers' deadline covers only their retries. The final read has a separate timeout.
	reading, read := context.WithTimeout(t.Context(), time.Minute)
	defer read()
	for _, channel := range []string{Orders, Offsets} {
		for _, c := range env.Clients {
			r, err := NewReader(env, "final-"+channel+c.Node, c, channel)
			require.NoError(t, err)
			require.NoError(t, r.Whole(reading, 1))
		}
	}
	for _, c := range env.Clients {
		r, err := NewOffsetReader(env, "final-offsets-"+c.Node, c, []*OffsetWriter{source})
		require.NoError(t, err)
		require.NoError(t, r.Every(reading))
	}
	ops, err := history.ReadOps(env.Dir)
	require.NoError(t, err)
	v := check.Judge(check.Input{Ops: ops, Expect: check.Expect{Channels: []string{Orders, Offsets}, MinAcks: 50, MinFinalRead: 3, Reachable: true}})
	results := map[string]check.Result{}
	for _, r := range v.Checks {
		results[r.Name] = r
	}
	return results
}

func TestHistoriesOfAGoodClusterPass(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		for name, r := range play(t, func(s *fakenode.Store) { s.UnknownEvery, s.DropEvery = 13, 17 }) {
			switch name {
			case "set", "positions", "divergence", "writer order", "source offsets", "linearizable offsets":
				require.Equal(t, check.Pass, r.Status, "%s: %v %s", name, r.Violations, r.Why)
			}
		}
	})
}

func TestHistoriesOfALosingClusterFail(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := play(t, func(s *fakenode.Store) { s.LoseEvery = 11 })
		require.Equal(t, check.Fail, r["set"].Status)
		require.Positive(t, r["set"].Numbers["lost middle"])
	})
}

func TestHistoriesOfAClusterThatForgetsIDsFail(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := play(t, func(s *fakenode.Store) { s.UnknownEvery, s.ForgetIDs = 7, true })
		require.Equal(t, check.Fail, r["set"].Status)
		require.Positive(t, r["set"].Numbers["duplicated"])
	})
}

func TestPayloadsFollowFromTheSeed(t *testing.T) {
	a, b := &Env{Seed: 3}, &Env{Seed: 3}
	require.Equal(t, NewPayload(a.random("w"), "w", 1, history.Trait{}), NewPayload(b.random("w"), "w", 1, history.Trait{}))
	require.NotEqual(t, NewPayload(a.random("w"), "w", 1, history.Trait{}), NewPayload(a.random("x"), "w", 1, history.Trait{}))
}

// The cluster stops accepting events. The writers report their abandoned events, and a probe names the node and
// channel.
func TestUnacknowledgedWritesAreReported(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := fakenode.NewStore()
		store.DropEvery = 1
		server := bubble.Server(t, store.Handler())
		env := &Env{Clock: history.NewClock(), Dir: filepath.Join(t.TempDir(), "history"), Seed: 7}
		c := client.NewDial("n1", server.URL, time.Second, bubble.Transport(t).DialContext)
		defer c.Close()
		env.Clients = []*client.Client{c}
		w, err := NewWriter(env, "o1", Orders, 1, 5*time.Millisecond)
		require.NoError(t, err)
		stop, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		require.NoError(t, w.Run(stop, stop))
		require.Equal(t, []string{"o1 at o1-1 of orders"}, env.Unsettled())

		bounded, done := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer done()
		require.ErrorContains(t, Probe(bounded, env, c, Letters), "n1 acknowledges nothing on letters")
		store.DropEvery = 0
		require.NoError(t, Probe(t.Context(), env, c, Orders))
	})
}

// A lagging follower returns an empty page for a while. The reader must not take that for the end of the channel.
func TestAWholeReadWaitsForANodeThatLags(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := fakenode.NewStore()
		server := bubble.Server(t, store.Handler())
		env := &Env{Clock: history.NewClock(), Dir: filepath.Join(t.TempDir(), "history"), Seed: 7}
		c := client.NewDial("n1", server.URL, time.Second, bubble.Transport(t).DialContext)
		defer c.Close()
		r, err := NewReader(env, "final", c, Orders)
		require.NoError(t, err)
		done := make(chan error, 1)
		go func() { done <- r.Whole(t.Context(), 2) }() // the store is at index 1
		select {
		case err := <-done:
			t.Fatalf("it ended before index 2 was there: %v", err)
		case <-time.After(500 * time.Millisecond):
		}
		env.Clients = []*client.Client{c}
		require.NoError(t, Probe(t.Context(), env, c, Orders)) // index 2
		require.NoError(t, <-done)
		ops, err := history.ReadOps(env.Dir)
		require.NoError(t, err)
		seen := 0
		for _, op := range ops {
			seen += len(op.Seen)
		}
		require.Equal(t, 1, seen)

		short, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		r, err = NewReader(env, "short", c, Orders)
		require.NoError(t, err)
		require.ErrorContains(t, r.Whole(short, 99), "index 99 is due")
	})
}
