package e2e

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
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

// ordered is a destination that fails every 50th request once, and notes in which order the events first arrived.
type ordered struct {
	mu       sync.Mutex
	requests int
	seen     map[string]bool
	arrived  map[string][]string // positions, by key
}

func (o *ordered) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.requests++; o.requests%50 == 0 {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	if id := r.Header.Get("ce-id"); !o.seen[id] {
		o.seen[id] = true
		key := r.Header.Get("ce-partitionkey")
		o.arrived[key] = append(o.arrived[key], r.Header.Get("Penstock-Position"))
	}
}

// The destination fails every 50th request once, and retries are slower than new events. The leader and the owner
// change in the middle. In the ordered modes, no event first arrives after a later event with the same key.
func TestNoInversionAcrossALeaderChange(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	ctx := context.Background()

	modes := map[string]*ordered{}
	for _, order := range []string{"total", "key"} {
		o := &ordered{seen: map[string]bool{}, arrived: map[string][]string{}}
		web := httptest.NewServer(o)
		t.Cleanup(web.Close)
		modes[order] = o
		spec := fmt.Appendf(nil, `{"name":%q,"semantics":"at-least-once","order":%q,"on_key_failure":"skip","emitters":[%s]}`, order, order,
			webhookEmitter("it", web.URL, `"retry":{"ttl":"10m","backoff":{"min":"100ms","max":"500ms"}}`))
		_, err := c.PutChannel(ctx, order, spec, client.PutOptions{})
		require.NoError(t, err)
	}

	sent := scale(t, 1000, 300)
	send := func(from, to int) {
		for i := from; i < to; i += 10 {
			var list []string
			for k := i; k < i+10; k++ {
				list = append(list, fmt.Sprintf(`{"specversion":"1.0","id":"%d","source":"/s","type":"t","partitionkey":"k%d","data":%d}`, k, k%3, k))
			}
			for order := range modes {
				sendByID(t, c, order, []byte("["+joined(list)+"]"))
			}
		}
	}

	send(0, sent/3/10*10)
	leader := g.leader()
	leader.Kill()
	send(sent/3/10*10, sent*2/3/10*10)
	leader.Start()
	leader.WaitReady()

	l, err := c.Ledger(ctx, "total")
	require.NoError(t, err)
	if owner := g.byID(l.Emitters[0].Owner); owner != nil {
		owner.Kill()
		send(sent*2/3/10*10, sent)
		owner.Start()
		owner.WaitReady()
	} else {
		send(sent*2/3/10*10, sent)
	}

	for order, o := range modes {
		waitDelivered(t, c, order)
		o.mu.Lock()
		require.Len(t, o.seen, sent, order)
		if order == "total" {
			all := 0
			for _, list := range o.arrived {
				all += len(list)
			}
			require.Equal(t, sent, all)
		}
		for key, list := range o.arrived {
			require.True(t, slices.IsSortedFunc(list, comparePositions), "%s: an inversion of key %s", order, key)
		}
		o.mu.Unlock()
	}
}

func joined(list []string) string {
	out := ""
	for i, s := range list {
		if i > 0 {
			out += ","
		}
		out += s
	}
	return out
}

func comparePositions(a, b string) int {
	var x, y [2]int
	_, _ = fmt.Sscanf(a, "%d.%d", &x[0], &x[1])
	_, _ = fmt.Sscanf(b, "%d.%d", &y[0], &y[1])
	return slices.Compare(x[:], y[:])
}

// One event meets each fault: an unknown host, a closed port, a reset after accept, an untrusted certificate, a
// redirect loop, and an invalid event. Network faults are transient, and their reason names them. Their events are
// delivered after the repair. A SIGTERM during a request costs no attempt.
func TestFaultsAreClassifiedAndDeliveryResumesAfterRepair(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	b := newBuried(t, options{Size: 1, Single: true})
	ctx := context.Background()
	closed := startReceiver(t)
	closed.close()
	unsigned := httptest.NewUnstartedServer(b.receiver)
	unsigned.TLS = &tls.Config{}
	unsigned.StartTLS()
	t.Cleanup(unsigned.Close)
	b.receiver.Script("reset", destination.Step{Fault: destination.Reset})
	b.receiver.Script("loop", destination.Step{Status: 308, Location: b.web + "/hook/loop"})
	b.receiver.Script("hang", destination.Step{Fault: destination.Hang})
	rows := map[string]struct{ url, state, class, reason string }{
		"unknown-host": {"http://nowhere.invalid/hook/x", "pending", "transient", "nowhere.invalid"},
		"closed-port":  {closed.url(), "pending", "transient", "refused"},
		"reset":        {b.web + "/hook/reset", "pending", "transient", ""},
		"certificate":  {unsigned.URL + "/hook/x", "pending", "transient", "certificate"},
		"loop":         {b.web + "/hook/loop", "dead", "permanent", "308"},
		"hang":         {b.web + "/hook/hang", "pending", "", ""},
	}
	put := func(name, url string) {
		_, err := b.c.PutChannel(ctx, name, channelSpec(name, `"types":["t"],"on_invalid":"poison"`, webhookEmitter("it", url,
			`"retry":{"ttl":"1h","backoff":{"min":"100ms","max":"1s"}},"dead_letter":{"max_retries":0}`)), client.PutOptions{})
		require.NoError(t, err, name)
	}
	delivery := func(name, id string) (d apitype.Delivery) {
		x, err := b.c.Explain(ctx, id, client.ExplainOptions{Source: "/" + name})
		require.NoError(t, err)
		require.Len(t, x.Events, 1)
		return x.Events[0].Deliveries[0]
	}
	send := func(name, id, kind string) {
		sendByID(t, b.c, name, fmt.Appendf(nil, `[{"specversion":"1.0","id":%q,"source":"/%s","type":%q,"data":1}]`, id, name, kind))
	}
	for name, row := range rows {
		put(name, row.url)
		waitOwned(t, b.c, name)
		send(name, "one", "t")
		send(name, "bad", "unknown")
	}
	for name, row := range rows {
		wait.For(t, name, func() error {
			d := delivery(name, "one")
			if d.State != row.state || (name != "hang" && d.Attempts == 0) || d.LastAttempt().Result != row.class {
				return fmt.Errorf("%+v", d)
			}
			return nil
		})
		require.Contains(t, delivery(name, "one").LastAttempt().Error, row.reason, name)
		wait.For(t, "the invalid event of "+name+" is set aside", func() error {
			if d := delivery(name, "bad"); d.State != "poison" {
				return fmt.Errorf("%+v", d)
			}
			return nil
		})
	}
	// SIGTERM arrives during the request to the hanging destination.
	wait.For(t, "a request hangs", func() error {
		if len(b.receiver.Received("hang")) == 0 {
			return fmt.Errorf("none yet")
		}
		return nil
	})
	n := b.nodes[0]
	require.Zero(t, n.Terminate())
	n.Start()
	n.WaitReady()
	require.Zero(t, delivery("hang", "one").Attempts, "the interrupted attempt does not count")

	closed.listen()
	b.receiver.Script("reset")
	b.receiver.Script("loop")
	b.receiver.Script("hang")
	put("unknown-host", b.web+"/hook/fixed")
	put("certificate", b.web+"/hook/fixed")
	for name := range rows {
		wait.For(t, name+" is delivered", func() error {
			d := delivery(name, "one")
			if d.State == "dead" {
				_, _ = b.c.Replay(ctx, apitype.ActionRequest{IDs: []string{d.DeadLetterID}})
			}
			if d.State != "delivered" {
				return fmt.Errorf("%+v", d)
			}
			return nil
		})
		require.Equal(t, "poison", delivery(name, "bad").State, name)
	}
}

// Events failed at one of three destinations. The owner dies in the middle of 50 replays. The rest can be replayed
// afterwards, the other two destinations see nothing, and the intent closes as unknown.
func TestOnlyTheFailedDestinationIsReplayedAndACrashCanBeResumed(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	b := newBuried(t, options{})
	ctx := context.Background()

	b.receiver.Script("it", destination.Step{Status: 410})
	_, err := b.c.PutChannel(ctx, "orders", channelSpec("orders", "",
		webhookEmitter("billing", b.web+"/hook/it", `"dead_letter":{"max_retries":0}`), webhookEmitter("two", b.web+"/hook/two", ""), webhookEmitter("three", b.web+"/hook/three", "")), client.PutOptions{})
	require.NoError(t, err)
	waitOwned(t, b.c, "orders")

	sendByID(t, b.c, "orders", batch("d", 0, 50))
	wait.For(t, "dead at one, delivered at two", func() error {
		l, err := b.c.Ledger(ctx, "orders")
		if err != nil || l.Emitters[0].Dead != 50 || l.Emitters[1].Delivered != 50 || l.Emitters[2].Delivered != 50 {
			return fmt.Errorf("%+v %w", l, err)
		}
		return nil
	})

	b.ids = ids(mustLetters(t, b))
	require.Len(t, b.ids, 50)
	for _, r := range b.receiver.Received("it") {
		b.first[r.ID] = r
	}

	owner := b.owner(nil)
	asked := b.other(owner).Client()
	b.receiver.Script("it", destination.Step{Delay: destination.Duration(30 * time.Millisecond)})
	done := make(chan struct{})
	go func() {
		defer close(done)
		res, err := asked.Replay(ctx, apitype.ActionRequest{IDs: b.ids, Reason: "fixed"})
		t.Logf("the replay whose owner died: %v %v", res.Counts, err)
	}()

	wait.For(t, "20 are sent", func() error {
		if n := len(b.receiver.Received("it")); n < 20 {
			return fmt.Errorf("%d", n)
		}
		return nil
	})
	owner.Kill()
	<-done

	sentBefore := len(b.receiver.Received("it"))
	b.c = newClient(t, b.other(owner).HTTP, b.other(owner, b.other(owner)).HTTP)
	b.owner(owner)

	resolved := 0
	wait.For(t, "the rest is resumed", func() error {
		res, err := b.c.Replay(ctx, apitype.ActionRequest{IDs: b.ids})
		if err != nil {
			return err
		}
		resolved = max(resolved, res.Counts["resolved"])
		if res.Counts["delivered"]+res.Counts["resolved"] != 50 {
			return fmt.Errorf("%v", res.Counts)
		}
		return nil
	})

	require.Greater(t, resolved, 10, "events delivered before the crash are not sent again")
	b.sameIDs()
	require.LessOrEqual(t, len(b.receiver.Received("it")), 50+4+sentBefore-20, "only replays in flight may arrive twice")
	require.Len(t, b.receiver.Received("two"), 50, "the other destinations see nothing of it")
	require.Len(t, b.receiver.Received("three"), 50)

	unknown := false
	for _, r := range b.trail("dlq.replay") {
		require.False(t, r.Open)
		unknown = unknown || r.Result == "unknown"
	}
	require.True(t, unknown, "the crash shows in the trail")
}

// Ten destinations get 200 events a second. First all are healthy. Then one always fails, beside one slow destination
// and later three. Only the bad destinations have a backlog, and the failing one catches up when it recovers. In the full
// form, the latency of the healthy destinations and of the producer's responses must not rise.
func TestSlowAndFailingDestinationsDelayNoOther(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	b := newBuried(t, options{})
	rounds := scale(t, 600*20, 100) // of 50 ms: ten minutes
	phase := func(channel string, slow, failing int) (arrival, ack time.Duration) {
		b.tenDestinations(channel, slow, failing)
		return b.latencies(channel, rounds, slow+failing)
	}
	// Remove the finished phase's channel, so that each phase has the same number of active emitters.
	over := func(channel string) {
		require.NoError(t, errorOf(b.c.DeleteChannel(context.Background(), channel, client.DeleteOptions{Discard: true})))
	}
	arrival, ack := phase("well", 0, 0)
	waitDelivered(t, b.c, "well")
	over("well")
	check := func(channel string, slow, failing int) {
		arrivalIll, ackIll := phase(channel, slow, failing)
		t.Logf("p99 of arrivals %v, beside %d slow and %d failing %v; of responses %v, %v", arrival, slow, failing, arrivalIll, ack, ackIll)
		if systems.Full() {
			// The claim allows twice the arrival latency, and a fifth more response latency. The floor hides noise.
			const floor = 50 * time.Millisecond
			require.LessOrEqual(t, arrivalIll, 2*max(arrival, floor), channel)
			require.LessOrEqual(t, ackIll, max(ack, floor)*6/5, channel)
		}

		wait.For(t, "only the bad destinations have a backlog", func() error {
			l, err := b.c.Ledger(context.Background(), channel)
			if err != nil {
				return err
			}
			for i, e := range l.Emitters {
				if bad := i < slow+failing; bad != (e.Pending > 0) {
					return fmt.Errorf("%s has %d pending", e.Emitter, e.Pending)
				}
			}
			return nil
		})
	}
	check("ill", 1, 1)
	b.receiver.Script("ill-1")
	wait.Within(t, time.Duration(max(2, rounds/1000))*time.Minute, "the failing destination catches up", func() error {
		l, err := b.c.Ledger(context.Background(), "ill")
		if err != nil || l.Emitters[1].Pending > 100 {
			return fmt.Errorf("%+v %w", l.Emitters, err)
		}
		return nil
	})
	over("ill")
	check("worse", 3, 1)
}

// tenDestinations makes a channel with ten webhooks: the first ones respond after 14 s, the next ones 503.
func (b *buried) tenDestinations(channel string, slow, failing int) {
	b.t.Helper()
	var emitters []string
	for i := range 10 {
		hook := fmt.Sprintf("%s-%d", channel, i)
		switch {
		case i < slow:
			b.receiver.Script(hook, destination.Step{Delay: destination.Duration(14 * time.Second)})
		case i < slow+failing:
			b.receiver.Script(hook, destination.Step{Status: 503})
		}
		emitters = append(emitters, webhookEmitter(fmt.Sprint("e", i), b.web+"/hook/"+hook, `"retry":{"ttl":"1h","backoff":{"min":"1s","max":"10s"}}`))
	}
	_, err := b.c.PutChannel(context.Background(), channel, channelSpec(channel, "", emitters...), client.PutOptions{})
	require.NoError(b.t, err)
	waitOwned(b.t, b.c, channel)
}

// latencies sends 200 events a second. It returns the p99 of the arrivals at the healthy destinations, and of the
// responses.
func (b *buried) latencies(channel string, rounds, bad int) (arrival, ack time.Duration) {
	b.t.Helper()
	sentAt := map[string]time.Time{}
	var acks, took []time.Duration
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for i := range rounds {
		<-tick.C
		now := time.Now()
		for k := range 10 {
			sentAt[fmt.Sprintf("%s-%d", channel, i*10+k)] = now
		}
		_, err := b.c.Send(context.Background(), channel, batch(channel, i*10, 10), batchType, client.SendOptions{})
		require.NoError(b.t, err)
		acks = append(acks, time.Since(now))
	}
	for e := bad; e < 10; e++ {
		hook := fmt.Sprintf("%s-%d", channel, e)
		wait.For(b.t, hook+" has all", func() error {
			if n := len(b.receiver.Received(hook)); n < rounds*10 {
				return fmt.Errorf("%d of %d", n, rounds*10)
			}
			return nil
		})
		for _, r := range b.receiver.Received(hook) {
			took = append(took, r.At.Sub(sentAt[r.ID]))
		}
	}
	return p99Of(took), p99Of(acks)
}

func p99Of(d []time.Duration) time.Duration {
	s := slices.Sorted(slices.Values(d))
	return s[len(s)*99/100]
}
