package suite

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
)

// RoundTrip is the round-trip time to the server of a Distant sink.
const RoundTrip = 80 * time.Millisecond

// Distant describes a sink with default settings and a high-latency server. Config must point at a Proxy whose delay is
// RoundTrip.
type Distant struct {
	Connector string
	Config    Map
	Semantics string
	Order     string
	// Event defaults to the function of that name.
	Event func(n int) Map
}

// distantRun is a cluster with the sink's channel.
type distantRun struct {
	Distant
	*Cluster
	sent int
}

func (d Distant) start(t testing.TB) *distantRun {
	if d.Event == nil {
		d.Event = Event
	}

	r := &distantRun{Distant: d, Cluster: StartCluster(t)}
	r.apply(Map{})
	require.NoError(t, r.Send(r.next(1)))

	// Once the first event is delivered, the sink has connected and created what it needs.
	r.WaitDelivered(1)
	return r
}

func (r *distantRun) apply(more Map) {
	emitter := r.Emitter(r.Connector, r.Config)
	delete(emitter, "batch")
	delete(emitter, "retry")
	r.Apply(Map{"semantics": r.Semantics, "order": r.Order, "emitters": []Map{emitter.With(more)}})
}

// next returns the next events, which have 50 keys in all.
func (r *distantRun) next(n int) (events []Map) {
	for range n {
		r.sent++
		events = append(events, r.Event(r.sent).With(Map{"partitionkey": fmt.Sprint("k", r.sent%50)}))
	}
	return events
}

func (r *distantRun) emitter(verb string) {
	out, err := r.Run("emitter", verb, channelName+"/out")
	require.NoError(r.t, err, out)
}

// trickle sends events at a steady rate, and returns the time from the last one until all are delivered.
func (r *distantRun) trickle(perSecond int, duration time.Duration) time.Duration {
	const interval = 50 * time.Millisecond
	var requests errgroup.Group
	began := time.Now()

	for at := time.Duration(0); at < duration; at += interval {
		time.Sleep(time.Until(began.Add(at)))
		events := r.next(perSecond / int(time.Second/interval))
		requests.Go(func() error { return r.Send(events) })
	}
	require.NoError(r.t, requests.Wait())
	return r.drain()
}

// backlog builds the backlog that an outage would leave at 20 events per second, and returns how long it takes to deliver.
// With the default linger, a real backlog consists of batches of two events, so a batch limit of two reproduces it without
// the wait.
func (r *distantRun) backlog(outage time.Duration) time.Duration {
	r.emitter("pause")
	r.apply(Map{"batch": Map{"events": 2}})

	var requests errgroup.Group
	requests.SetLimit(16)
	for range int(outage.Seconds()) {
		events := r.next(20)
		requests.Go(func() error { return r.Send(events) })
	}
	require.NoError(r.t, requests.Wait())

	r.apply(Map{})
	r.emitter("resume")
	return r.drain()
}

// drain waits until all events are delivered, and returns how long that took. The usual timeout applies to each tenth of
// them.
func (r *distantRun) drain() time.Duration {
	began, from := time.Now(), r.WaitDelivered(1).Emitters[0].Delivered
	for tenth := 1; tenth <= 10; tenth++ {
		r.WaitDelivered(from + (r.sent-from)*tenth/10)
	}
	return time.Since(began)
}

// Benchmark reports the seconds by which the sink is behind after 30 s at 200 events/s, and the seconds that it needs for
// the backlog of an hour. Run it once.
func (d Distant) Benchmark(b *testing.B) {
	r := d.start(b)
	b.ReportMetric(r.trickle(200, 30*time.Second).Seconds(), "s-behind")
	b.ReportMetric(r.backlog(time.Hour).Seconds(), "s-for-backlog")
	b.ReportMetric(0, "ns/op")
}

// DrainsInFewAttempts verifies that the sink combines a backlog of 300 batches into far fewer attempts. It does not depend
// on timing.
func (d Distant) DrainsInFewAttempts(t *testing.T) {
	r := d.start(t)
	r.backlog(30 * time.Second)
	attempts := r.Sum("penstock_emit_attempts_total")
	require.NotZero(t, attempts)
	require.Less(t, attempts, 100.0)
}
