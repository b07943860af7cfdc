package e2e

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// scale returns the full size with PENSTOCK_FULL=1, and a reduced size otherwise.
func scale(t *testing.T, full, short int) int {
	if os.Getenv("PENSTOCK_FULL") == "1" {
		return full
	}
	t.Logf("scaled: %d instead of %d (PENSTOCK_FULL=1 runs the full form)", short, full)
	return short
}

// One emitter's destination rejects connections. The other emitter delivers everything meanwhile, in the full form at
// 90 % of its rate (ratio of medians of interleaved runs). All events are delivered when the destination returns.
func TestRejectingDestinationSlowsNoOther(t *testing.T) {
	systems.Only(t)
	g := startGroup(t, options{})
	c := g.client()
	ctx := context.Background()
	good, bad := startReceiver(t), startReceiver(t)
	retry := `"retry":{"ttl":"30m","backoff":{"min":"1s","max":"4s"}}`
	_, err := c.PutChannel(ctx, "both", channelSpec("both", "", webhookEmitter("good", good.url(), retry), webhookEmitter("bad", bad.url(), retry)), client.PutOptions{})
	require.NoError(t, err)
	waitOwned(t, c, "both")

	runs, seconds := scale(t, 5, 1), time.Duration(scale(t, 10, 3))*time.Second
	sent := 0
	// rate returns the healthy emitter's deliveries per second, under batches of 20 at full speed.
	rate := func() float64 {
		before, start := good.count(), time.Now()
		for n := 0; time.Since(start) < seconds; n++ {
			sendByID(t, c, "both", batch("r", sent, 20))
			sent += 20
			for good.count() < before+20*n && time.Since(start) < 2*seconds {
				time.Sleep(time.Millisecond)
			}
		}
		return float64(good.count()-before) / time.Since(start).Seconds()
	}
	rate() // warm
	var with, without []float64
	for round := range runs {
		// Deliver the other destination's backlog first, so that both kinds of run start alike.
		waitDelivered(t, c, "both")
		without = append(without, rate())
		waitDelivered(t, c, "both")
		bad.close()
		with = append(with, rate())
		wait.For(t, "the healthy destination has all events", func() error {
			if n := good.count(); n < sent {
				return fmt.Errorf("%d of %d", n, sent)
			}
			return nil
		})
		if round == 0 {
			time.Sleep(time.Duration(scale(t, 50, 2)) * time.Second)
		}
		bad.listen()
	}
	l := waitDelivered(t, c, "both")
	for _, e := range l.Emitters {
		require.EqualValues(t, sent, e.Delivered, e.Emitter)
		require.Zero(t, e.Dead, e.Emitter)
	}
	ratio := medianOf(with) / medianOf(without)
	t.Logf("events a second with the other destination up %.0f, rejecting %.0f; ratio of medians %.2f", without, with, ratio)
	if systems.Full() {
		require.GreaterOrEqual(t, ratio, 0.9)
	}
}

func medianOf(v []float64) float64 {
	s := append([]float64{}, v...)
	for i := range s {
		for j := i + 1; j < len(s); j++ {
			if s[j] < s[i] {
				s[i], s[j] = s[j], s[i]
			}
		}
	}
	return s[len(s)/2]
}

// An open batch is closed by the clock when nothing follows.
func TestLastEventBeforeSilenceIsDeliveredAfterItsLinger(t *testing.T) {
	g := startGroup(t, options{})
	c := g.client()
	ctx := context.Background()
	hook := startReceiver(t)
	_, err := c.PutChannel(ctx, "silence", channelSpec("silence", "", webhookEmitter("hook", hook.url(), `"batch":{"events":100,"linger":"1s"}`)), client.PutOptions{})
	require.NoError(t, err)
	waitOwned(t, c, "silence")

	for i := range 3 {
		sent := time.Now() // before the request, because the linger may begin long before a slow response arrives
		_, err := c.Send(ctx, "silence", batch("s", i, 1), batchType, client.SendOptions{})
		require.NoError(t, err)

		wait.For(t, "delivered without a further event", func() error {
			if n := hook.count(); n <= i {
				return fmt.Errorf("%d requests", n)
			}
			return nil
		})
		require.Greater(t, time.Since(sent), 800*time.Millisecond, "not before its linger")
	}
}

// waitOwned waits until each emitter of the channel has an owner.
func waitOwned(t *testing.T, c *client.Client, channel string) {
	t.Helper()
	wait.For(t, "owners", func() error {
		l, err := c.Ledger(context.Background(), channel)
		if err != nil {
			return err
		}
		for _, e := range l.Emitters {
			if e.Owner == "" {
				return fmt.Errorf("%s has no owner", e.Emitter)
			}
		}
		return nil
	})
}

// Emitters are spread over the nodes, and those of a dead node move and deliver.
func TestOwnersSpreadAndMove(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	ctx := context.Background()
	var emitters []string
	for i := range 6 {
		emitters = append(emitters, fileEmitter("f"+strconv.Itoa(i), "out"+strconv.Itoa(i), ""))
	}
	_, err := c.PutChannel(ctx, "spread", channelSpec("spread", "", emitters...), client.PutOptions{})
	require.NoError(t, err)
	waitOwned(t, c, "spread")
	owners := map[string]int{}
	l, err := c.Ledger(ctx, "spread")
	require.NoError(t, err)
	for _, e := range l.Emitters {
		owners[e.Owner]++
	}
	require.Equal(t, map[string]int{"n1": 2, "n2": 2, "n3": 2}, owners)

	dead := g.follower()
	dead.Kill()
	_, err = c.Send(ctx, "spread", batch("moved", 0, 10), batchType, client.SendOptions{})
	require.NoError(t, err)
	l = waitDelivered(t, c, "spread")
	for _, e := range l.Emitters {
		require.EqualValues(t, 10, e.Delivered, e.Emitter)
		require.NotEqual(t, dead.ID, e.Owner)
	}
}
